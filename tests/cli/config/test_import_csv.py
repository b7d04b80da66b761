"""CSV import gives the intended keys, or an error with the line, the ambiguity and the fix."""

from __future__ import annotations

from typing import Any

import click
import pytest

from paxos.cli.config.import_csv import read_csv
from paxos.cli.fleet.rollout import _parse_percentages
from paxos.input.text import InputInvalid


def read(text: str) -> dict[str, str]:
    return {entry.key: entry.value.decode() for entry in read_csv(text).entries}


@pytest.mark.parametrize(
    "top",
    [
        "Parameter,Value",
        "Keys,Values",
        "Param.,Val.",
        "SCHLÜSSEL,WERT",
        "Clé,Valeur",
        "Ключ,Значение",
        "キー,値",
        "키,값",
        "Camera settings,\nname,value",
        "Camera settings\n\nNombre,Valor",
        'key,value\n# exported 2026-12-01, by "anna',
        '"# exported, by anna",',
        "# fps,30\n#exported",
        "# key,value",
        "# key,value\nkey,value",
        "sep=,",
        '"sep=,"',
        "\nSEP=,,\nkey,value",
    ],
)
def test_headers_titles_comments_and_sep_lines_are_not_keys(top: str) -> None:
    assert read(f"{top}\nfps,25\n") == {"fps": "25"}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a/gain;1,5\nb/gain;-2,25\n", {"a/gain": "1,5", "b/gain": "-2,25"}),
        ("gain;1,5\nfps;25\n", {"gain": "1,5", "fps": "25"}),
        ("tags;a,b,c\n", {"tags": "a,b,c"}),
        ("a/tags\ta,b\nb/tags\td,e\n", {"a/tags": "a,b", "b/tags": "d,e"}),
        ("sep=;\ntags;a,b\n", {"tags": "a,b"}),
        ("Wert;Einheit;Schlüssel\n1,5;dB;gain\n", {"gain": "1,5"}),
        ("key,value\na,1\nkey,value\nb,2\n", {"a": "1", "b": "2"}),
        ("a,1,\nb,2,\n", {"a": "1", "b": "2"}),
        # Release 0.3.0 read these correctly.
        ("owner,alice\nfps,25\n", {"owner": "alice", "fps": "25"}),
        ("name,door\nfps,25\n", {"name": "door", "fps": "25"}),
        ("MODE,AUTO\nFPS,25\n", {"MODE": "AUTO", "FPS": "25"}),
        ("note,\nfps,25\n", {"note": "", "fps": "25"}),
        ("path,a;b\n", {"path": "a;b"}),
        ('"a;1",5\n', {"a;1": "5"}),
        ('key,value\n"#general",#fff\n', {"#general": "#fff"}),
        ('key,value\nscript,"a\n# b\n\nc"\n', {"script": "a\n# b\n\nc"}),
        ("key,value\nParameter,Value\n", {"Parameter": "Value"}),
        ("#,name,key,value,revision\n#1,x,fps,25,3\n", {"fps": "25"}),
        ('key,value,note\nfps,"25",3\ngain,"1,5",\n', {"fps": "25", "gain": "1,5"}),
        ('"key", "value"\n"a", "1,5"\n', {"a": "1,5"}),
    ],
)
def test_csv_variants_parse_to_the_expected_keys(text: str, expected: dict[str, str]) -> None:
    assert read(text) == expected


@pytest.mark.parametrize(
    ("text", "line", "ambiguity", "fix"),
    [
        ("Rakts,Vērtība\nfps,25\n", 1, "header or a key", "'key,value'"),
        ("rakts;vērtība\na/fps;25\nb/fps;30\n", 1, "header or a key", "'key;value'"),
        ("config_key,config_value\nfps,25\n", 1, "header or a key", "'key,value'"),
        ("Key/Path,Value\nfps,25\n", 1, "header or a key", "'key,value'"),
        ("id,value\nfps,25\n", 1, "header or a key", "'key,value'"),
        ("\nCamera settings,\nfps,25\n", 2, "title or a key", "'key,value'"),
        ("Camera settings\nfps;25\n", 1, "title", "'key;value'"),
        ("Exported,2026-12-01\nParameter,Value\nfps,25\n", 1, "title or a key", "remove"),
        ("key,value\n#fps,25\n", 2, "comment or a key", "quotes"),
        ("tags;a,b\n", 1, "';' or ','", "'key;value'"),
        ("gain|1,5\n", 1, "'|' or ','", "'key|value'"),
        ("gain;1,5;dB\n", 1, "';' or ','", "header"),
        ("fps,25\ngain;1,5\n", 2, "';' or ','", "header"),
        ("key,value\ngain;1,5\n", 2, "';'", "same delimiter"),
        ("key,value,unit\nfps,25,Hz\ngain,1,5\n", 3, "decimal comma", "quotes"),
        ("key,value,\ngain,1,5\n", 2, "decimal comma", "quotes"),
        ("gain,1,5\n", 1, "3 columns", "quotes"),
        ("key,value\n,25\n", 2, "key is empty", "remove"),
    ],
)
def test_ambiguous_table_is_refused(text: str, line: int, ambiguity: str, fix: str) -> None:
    with pytest.raises(InputInvalid, match=f"line {line}:") as refused:
        read_csv(text)
    assert ambiguity in str(refused.value)
    assert fix in str(refused.value)


def test_skipped_and_ambiguous_content_is_reported() -> None:
    remark = read_csv("key,value,unit\n# old\nfps,25,Hz\n").warning
    assert "1 comment" in remark
    assert "ignored columns: unit" in remark
    assert "line 1 is imported as the key 'owner'" in read_csv("owner,alice\n").warning
    assert read_csv("site-7/fps,25\n").warning == ""


def test_rollout_percentages_with_a_decimal_comma_are_rejected() -> None:
    context: Any = None
    for text in ("2,5%", "2,5%,10%", "1%,12,5%"):
        with pytest.raises(click.BadParameter, match=r"2\.5%"):
            _parse_percentages(context, context, text)
    for text in ("1%,10%,50%", "1,10,50", "1,10,50%", "1, 10%, 50%"):
        assert _parse_percentages(context, context, text) == [1, 10, 50]

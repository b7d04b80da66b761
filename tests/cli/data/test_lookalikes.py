"""``paxos inspect`` tells values and keys apart that compare equal or print alike."""

import json
import sys
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from enum import Enum
from typing import Any

import pytest
from pydantic import SecretStr

import paxos
from paxos import typed
from paxos.cli.data import state_fields
from paxos.cli.data.history_json import to_json
from paxos.cli.data.shapes import shape_of
from paxos.cli.data.state_fields import Field
from paxos.cli.output import print_json
from paxos.testing.processes import free_base_port
from statemachines.edge_config import decoded_entries
from statemachines.edge_config.client import VerbatimKey
from tests.cli.replicas import json_lines
from tests.cli.replicas import paxos as run_command

Color = Enum("Color", "RED")
Light = Enum("Light", "RED")

VALUES = [1, 1.0, True, 0, False, 0.0, -0.0, [1], [True], {"a": [0.0]}, {"a": [-0.0]}]
PRICES = ["1.0", "1.00", "0", "-0", "NaN"]


@dataclass
class Row:
    value: Any = None
    price: Decimal = Decimal(5)
    ratio: float = 0.0


@dataclass
class Site(typed.State):
    rows: dict[int | str, Row] = field(default_factory=dict)
    log: list[int] = field(default_factory=list)


@dataclass(frozen=True)
class Store(typed.Command[Site, None]):
    key: int | str
    row: Row

    def apply(self, site, at):
        site.rows[self.key] = self.row
        site.log.append(len(site.log))


def machine():
    return typed.Machine(Site, Store)


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    data, url = tmp_path_factory.mktemp("site"), f"tcp://127.0.0.1:{free_base_port(1)}"
    options = {"machines": {"site": machine}, "builtins": True}
    with paxos.blocking.open_node(data=data, url=url, **options) as node:
        site, config = typed.BlockingClient(node.client, "site"), node.client.config
        config.transaction({}, put={f"other/{number}": number for number in range(100)})
        for value in VALUES:
            for _ in range(2):
                config.put("setting", value)
                site.submit(Store("value", Row(value)))
        config.delete("other/1")
        config.put(VerbatimKey("a\tb"), 5)
        for price in PRICES:
            site.submit_many([Store("price", Row(price=Decimal(price)))] * 2)
        for ratio in ("0.0", "-0.0", "nan"):
            site.submit_many([Store("ratio", Row(ratio=float(ratio)))] * 2)
        site.submit_many([Store("7", Row("text")), Store(7, Row("number")), Store(8, Row())])
    return data


def inspect(data, state, name, key, *options):
    classes = "--machine", f"site={__name__}:machine"
    selection = "--state", state, "--field", name, "--key", key
    return run_command("inspect", str(data), *classes, *selection, *options)


def changes(data, *selection):
    return [each["after"] for each in json_lines(inspect(data, *selection, "--since=1", "--json"))]


@pytest.mark.slow
def test_change_to_an_equal_value_is_listed_and_a_repeated_value_is_not(data):
    assert repr(changes(data, "config", "entries", "setting")) == repr(VALUES)
    assert repr([each["value"] for each in changes(data, "site", "rows", "value")]) == repr(VALUES)
    assert [each["price"] for each in changes(data, "site", "rows", "price")] == PRICES
    ratios = [each["ratio"] for each in changes(data, "site", "rows", "ratio")]
    assert json.dumps(ratios) == '[0.0, -0.0, "nan"]'
    text = inspect(data, "site", "rows", "value", "--since=1").stdout
    assert "  value: 1.0 -> true\n" in text
    assert '  value: {"a":[0.0]} -> {"a":[-0.0]}\n' in text


@pytest.mark.slow
def test_quoted_key_is_the_text_and_a_bare_one_the_number(data):
    for key, value in (('"7"', "text"), ("7", "number")):
        assert json.loads(inspect(data, "site", "rows", key).stdout)["value"] == value
        assert [each["value"] for each in changes(data, "site", "rows", key)] == [value]
    assert inspect(data, "site", "rows", '"8"').exit_code == 1
    assert inspect(data, "config", "entries", "bytes://a%09b").stdout == "5\n"
    assert changes(data, "site", "log", "3") == [3]


@pytest.mark.slow
def test_history_of_one_setting_does_not_decode_the_others_again(data, monkeypatch):
    decoded, decode = [], decoded_entries.plain

    def count(value, content_type):
        decoded.append(value)
        return decode(value, content_type)

    monkeypatch.setattr(decoded_entries, "plain", count)
    monkeypatch.setattr(state_fields, "plain", count)
    changes(data, "config", "entries", "setting")
    assert b"99" not in decoded
    source = paxos.open_history(data, {"site": machine})
    found = source.find("config", lambda entries: "setting" in entries and "other/1" not in entries)
    assert decoded.count(b"99") == 1
    assert "other/1" in source.state("config", until=found.slot - 1)
    assert "other/1" not in source.state("config", until=found.slot)


@pytest.mark.parametrize(
    "keys",
    [
        (SecretStr("a"), SecretStr("b")),
        (Color.RED, Light.RED),
        (Color.RED, "RED"),
        (date(2026, 1, 5), "2026-01-05"),
        (Decimal("1.5"), "1.5"),
        (float("inf"), "inf"),
        ("\udc80", "\udc81"),
    ],
    ids=ascii,
)
def test_dictionary_whose_keys_print_alike_becomes_pairs(keys):
    (pairs,) = to_json([dict(zip(keys, "xy", strict=True))])
    assert [value for _, value in pairs] == ["x", "y"]
    assert type(to_json({keys[0]: "x"})) is dict


@pytest.mark.parametrize(
    ("annotation", "keys"),
    [
        (int | str, [7, "7", '"7"']),
        (Any, [7, "7", None, "null", 1.5, "1.5", True, "true"]),
        (str | None, [None, "null", "None"]),
        (date | str, [date(2026, 1, 5), "2026-01-05"]),
        (Color | Light | str, [Color.RED, Light.RED, "RED"]),
        (Decimal | str, [Decimal("1.5"), "1.5"]),
        (bytes | str, [b"a", "YQ=="]),
        (tuple[int | str, ...] | str, [(7,), ("7",), "[7]"]),
    ],
)
def test_each_key_is_found_by_the_text_that_the_table_shows(annotation, keys):
    rows = {key: position for position, key in enumerate(keys)}
    table = Field(shape_of(dict[annotation, int]), lambda: rows)
    assert [table.find(table.key_to_text(key)) for key in keys] == [[n] for n in rows.values()]


def test_json_has_every_digit_of_a_long_integer_and_the_limit_returns(capsys):
    limit = sys.get_int_max_str_digits()
    print_json(to_json({"a": 10**5000, "b": {10**5000}}))
    digits = "1" + "0" * 5000
    assert capsys.readouterr().out == f'{{"a":{digits},"b":[{digits}]}}\n'
    assert sys.get_int_max_str_digits() == limit

"""docs/reference/settings.md lists exactly the keys and defaults that the code has."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

from paxos import cluster
from tests.docs.configuration_tables import with_current_tables
from tests.docs.pages import ROOT

PAGE = (ROOT / "docs/reference/settings.md").read_text(encoding="utf-8")
ROW = re.compile(r"^\| `(?P<key>\w+)` \| (?P<default>[^|]*) \|", re.MULTILINE)


def rows(section: str) -> dict[str, str]:
    """Return key and default of each row below the heading ``section``."""
    body = PAGE.split(f"\n## {section}\n")[1].split("\n## ")[0]
    return {match["key"]: match["default"].strip("`") for match in ROW.finditer(body)}


def test_tables_of_tuning_keys_are_not_stale() -> None:
    assert with_current_tables(PAGE) == PAGE, "run: python -m tests.docs.configuration_tables"
    assert with_current_tables(PAGE.replace("| time between heartbeats.", "| stale.")) == PAGE


def test_configuration_page_has_every_key_with_its_default(tmp_path: Path) -> None:
    cluster.bootstrap_cluster(tmp_path / "cluster", replicas=3, machines={"m": "a:B"})
    text = (tmp_path / "cluster" / "cluster.toml").read_text(encoding="utf-8")
    later = "|".join(cluster.LATER_KEYS)
    written = tomllib.loads(re.sub(rf"(?m)^# ({later}) = ", r"\1 = ", text))
    for section in ("limits", "timing", "serving"):
        defaults = {
            key: f'"{value}"' if isinstance(value, str) else str(value)
            for key, value in written[section].items()
        }
        assert rows(f"`[{section}]`") == defaults
    top = {key for key, value in written.items() if not isinstance(value, dict | list)}
    assert set(rows("Top level")) == top
    assert set(rows("`[[nodes]]`")) == set(written["nodes"][0])
    assert set(rows("`[[joined]]`")) == set(cluster.KEYS["joined"])
    for key in ("alpha", "feature"):
        assert rows("Top level")[key] == str(written[key])

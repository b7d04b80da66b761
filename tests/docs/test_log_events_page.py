"""Every event in docs/log-events.md is a string in the source."""

import re

from tests.docs.pages import ROOT


def test_documented_log_events_exist() -> None:
    page = (ROOT / "docs" / "log-events.md").read_text(encoding="utf-8")
    first_column = "".join(re.findall(r"^\|([^|]+)", page, re.MULTILINE))
    events = re.findall(r"`([^`]+)`", first_column)
    files = [*(ROOT / "paxos").rglob("*.py"), *(ROOT / "transports").rglob("*.py")]
    source = "".join(path.read_text(encoding="utf-8") for path in files)
    assert "stood still" in events
    assert [event for event in events if f'"{event}"'.removesuffix('..."') not in source] == []

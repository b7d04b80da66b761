"""docs/log-events.md, the table of codes and the events in the source agree."""

import re

from paxos.logging.codes import CODES, event_code
from tests.docs.pages import ROOT


def documented_codes() -> set[str]:
    page = (ROOT / "docs" / "log-events.md").read_text(encoding="utf-8")
    first_column = "".join(re.findall(r"^\|([^|]+)", page, re.MULTILINE))
    return set(re.findall(r"`([^`]+)`", first_column))


def test_documented_log_events_exist() -> None:
    files = {*(ROOT / "paxos").rglob("*.py"), *(ROOT / "transports").rglob("*.py")}
    files.remove(ROOT / "paxos" / "logging" / "codes.py")
    source = "".join(path.read_text(encoding="utf-8") for path in files)
    strings = set(re.findall(r'"([^"\n_]+)(?=")', source))
    assert documented_codes() - set(map(event_code, strings)) == set()


def test_every_code_in_the_table_is_documented_and_unique() -> None:
    assert set(CODES.values()) - documented_codes() == set()
    assert len(set(map(event_code, CODES))) == len(CODES)

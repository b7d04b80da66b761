"""Error texts that are replicated state, or that other nodes and clients match on.

Replicas hash the result of every command and stop when their hashes differ. One changed word
therefore stops a node in a rolling upgrade. To improve a message, translate it in the client.
"""

from __future__ import annotations

import json
import re
from typing import Any

import pytest

from paxos.core.acl import NOT_ALLOWED
from paxos.core.state_machine import CommandFailed
from paxos.net.handshake import MISMATCH_SUFFIX, ROLLBACK_PREFIX
from statemachines.edge_config import client as edge_config_client
from statemachines.task_log import responses as task_log_answers
from tests.golden import error_texts, release
from tests.golden.replay import Replica

LISTED = release.GOLDEN / "error_texts.txt"


def recorded_log(version: str = "0.3.0") -> list[dict[str, Any]]:
    lines = (release.GOLDEN / f"results-{version}.jsonl").read_text().splitlines()
    return [json.loads(line) for line in lines]


def listed(section: str = "") -> set[str]:
    """Return the texts of one section of the list, or of all."""
    parts = re.split(r"(?m)^(?=\[)", LISTED.read_text())
    return {
        json.loads(line)
        for part in parts
        if part.startswith(f"[{section}")
        for line in part.splitlines()
        if line.startswith('"')
    }


@pytest.mark.parametrize("version", [each.version for each in release.SINCE_0_3])
def test_recorded_log_gives_the_same_results_and_the_same_state(version: str) -> None:
    replica = Replica()
    for slot, line in enumerate(recorded_log(version), 1):
        batch = bytes.fromhex(line["batch"])
        found = replica.apply(batch, line["stamp"], line["calendar"], line.get("feature", 1))
        assert found["results"] == line["results"], f"slot {slot}: {batch!r}"
        assert found["state"] == line["state"], f"slot {slot}: {batch!r}"


@pytest.mark.slow
@pytest.mark.gate
def test_error_texts_in_the_source_match_the_golden_list() -> None:
    found = error_texts.find(error_texts.replicated_sources())
    gone, new = (
        "\n".join(map(json.dumps, sorted(texts))) for texts in (listed() - found, found - listed())
    )
    assert not gone, f"released error texts must not change; restore:\n{gone}"
    assert not new, f"if only a new feature level returns these, add them to {LISTED.name}:\n{new}"


def test_recorded_error_texts_occur_in_the_release_0_3_log() -> None:
    errors = "\n".join(text for line in recorded_log() for code, text in line["results"] if code)
    patterns = {text: ".*".join(map(re.escape, text.split("{}"))) for text in listed("recorded")}
    assert len(patterns) > 150
    assert [text for text, pattern in patterns.items() if not re.search(pattern, errors)] == []


def test_error_text_scan_follows_helpers_constants_and_subclasses() -> None:
    source = """
PREFIX = "denied: "
class Denied(CommandFailed):
    "A docstring."
def reason(count) -> str:
    return "too few" if count else "none at all"
def check(count, what: str):
    why = reason(count)
    raise Denied(f"{PREFIX}{what} has {why}")
def apply():
    check(1, "the list")
    raise ValueError("only the class name is replicated")
"""
    expected = {"denied: ", "{}{} has {}", "the list", "too few", "none at all"}
    assert error_texts.find([source]) == expected


def test_error_texts_parsed_by_peers_and_clients_are_unchanged() -> None:
    assert ROLLBACK_PREFIX == "this data directory went back"
    assert MISMATCH_SUFFIX == "it must be the same on every node"
    assert NOT_ALLOWED == "not allowed: "


RESTORED = "from before the cluster was restored, at revision 9"
OLDEST = "the oldest revision to watch from is 9"


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("lease 7 has ended", "LeaseEnded"),
        ("future revision: 7 has not come yet; the present revision is 3", "RevisionInFuture"),
        *(
            (f"compacted: revision 7 is {why}; the oldest kept revision is 9", "RevisionCompacted")
            for why in ("no longer kept", RESTORED)
        ),
    ],
)
def test_configuration_error_from_release_0_3_is_parsed_into_its_class(
    text: str, error: str
) -> None:
    parsed = edge_config_client.decode_failure(CommandFailed(text))
    assert type(parsed) is getattr(edge_config_client, error)


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("unknown task: t", "TaskUnknown"),
        ("token 7 is no longer valid: task t is ready", "TokenInvalid"),
        (
            "registration 7 of node n is no longer valid: its lease has lapsed",
            "RegistrationInvalid",
        ),
        *(
            (f"compacted: changes after revision 7 are {why}; {OLDEST}", "ChangesCompacted")
            for why in ("no longer kept", RESTORED)
        ),
    ],
)
def test_task_error_from_release_0_3_is_parsed_into_its_class(text: str, error: str) -> None:
    parsed = task_log_answers.decode_failure(CommandFailed(text))
    assert type(parsed) is getattr(task_log_answers, error)

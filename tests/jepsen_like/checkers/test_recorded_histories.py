"""Histories with known verdicts: generated ones, and third-party ones in PAXOS_HISTORIES."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from jepsen_like.checkers.linearizability import MODELS, check
from jepsen_like.formats import read_file
from jepsen_like.history import write_history
from tests.jepsen_like.checkers.record_histories import record

GENERATED = record()
THIRD_PARTY_DIRECTORY = os.environ.get("PAXOS_HISTORIES")


@pytest.mark.parametrize(("model", "fault"), GENERATED)
def test_generated_history_is_linearizable_unless_a_fault_was_injected(
    model: str, fault: str | None, tmp_path: Path
) -> None:
    history = GENERATED[model, fault]
    write_history(tmp_path / "history.jsonl", history)
    result = check(read_file(tmp_path / "history.jsonl").entries, model)
    assert result.verdict == ("no" if fault else "yes")
    begun = [entry for entry in history if entry.type == "invoke"]
    unknown = [entry for entry in history if entry.type == "info"]
    keys = {entry.key for entry in begun}
    assert (result.operations, result.unknown_outcome) == (len(begun), len(unknown))
    assert (result.operations, result.keys) == (80, len(keys))


def test_generated_histories_cover_every_model_and_both_verdicts() -> None:
    assert {(model, fault is None) for model, fault in GENERATED} == {
        (model, sound) for model in MODELS for sound in (True, False)
    }


@pytest.mark.slow
def test_third_party_histories_get_their_known_verdicts() -> None:
    if THIRD_PARTY_DIRECTORY is None:
        pytest.skip("PAXOS_HISTORIES names no folder with recorded histories of others")
    listed = json.loads(
        (Path(THIRD_PARTY_DIRECTORY) / "histories.json").read_text(encoding="utf-8")
    )
    verdicts = {True: "yes", False: "no", None: "unknown"}
    for each in listed["histories"]:
        result = check(read_file(Path(THIRD_PARTY_DIRECTORY) / each["file"]).entries, each["model"])
        assert (each["file"], result.verdict) == (each["file"], verdicts[each["linearizable"]])
        counts = {"operations": result.operations, "unknown_outcome": result.unknown_outcome}
        assert counts == {name: each.get(name, 0) for name in counts}

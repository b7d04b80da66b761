"""Histories with known verdicts: generated ones, and third-party ones in PAXOS_HISTORIES."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from jepsen_like.checkers.linearizability import MODELS, check
from jepsen_like.formats import read_file
from jepsen_like.history import write_history
from tests.checkers.record_histories import record

OWN = record()
SHARED = os.environ.get("PAXOS_HISTORIES")


@pytest.mark.parametrize(("model", "fault"), OWN)
def test_own_history_is_judged_as_its_object_was(
    model: str, fault: str | None, tmp_path: Path
) -> None:
    history = OWN[model, fault]
    write_history(tmp_path / "history.jsonl", history)
    result = check(read_file(tmp_path / "history.jsonl").entries, model)
    assert result.verdict == ("no" if fault else "yes")
    begun = [entry for entry in history if entry.type == "invoke"]
    unknown = [entry for entry in history if entry.type == "info"]
    keys = {entry.key for entry in begun}
    assert (result.operations, result.unknown_outcome) == (len(begun), len(unknown))
    assert (result.operations, result.keys) == (80, len(keys))


def test_own_histories_are_of_every_model_and_both_verdicts() -> None:
    assert {(model, fault is None) for model, fault in OWN} == {
        (model, sound) for model in MODELS for sound in (True, False)
    }


def test_known_histories_of_others_are_judged_as_known() -> None:
    if SHARED is None:
        pytest.skip("PAXOS_HISTORIES names no folder with recorded histories of others")
    listed = json.loads((Path(SHARED) / "histories.json").read_text(encoding="utf-8"))
    verdicts = {True: "yes", False: "no", None: "unknown"}
    for each in listed["histories"]:
        result = check(read_file(Path(SHARED) / each["file"]).entries, each["model"])
        assert (each["file"], result.verdict) == (each["file"], verdicts[each["linearizable"]])
        counts = {"operations": result.operations, "unknown_outcome": result.unknown_outcome}
        assert counts == {name: each.get(name, 0) for name in counts}

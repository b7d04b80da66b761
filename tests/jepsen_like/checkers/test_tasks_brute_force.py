"""The task history checker compared with brute force on small histories."""

from __future__ import annotations

from collections import Counter
from random import Random
from typing import Any

import pytest

from jepsen_like.checkers.tasks import check_tasks
from jepsen_like.history import Entry
from tests.jepsen_like.checkers.task_brute_force import is_linearizable, random_log_history

DETECTION_RATE_MIN = 0.9
"""The fraction of brute-force violations that the checker must detect.

It does not count spontaneous changes, so it misses histories with too few revisions for them.
"""


@pytest.mark.slow
@pytest.mark.parametrize("operations", [4, 6, 8])
def test_checker_finds_most_brute_force_violations_without_false_positives(operations: int) -> None:
    verdicts: Counter[tuple[bool, str]] = Counter()
    for seed in range(700):
        history = random_log_history(Random(f"{operations} {seed}"), operations)
        explained, found = is_linearizable(history), check_tasks(history)
        verdicts[explained, found.verdict] += 1
        assert found.verdict == "yes" or not explained, (seed, found)
    refutable = verdicts[False, "no"] + verdicts[False, "yes"]
    assert verdicts[True, "yes"] > 300
    assert refutable > 100
    assert verdicts[False, "no"] >= DETECTION_RATE_MIN * refutable, verdicts


@pytest.mark.slow
def test_claim_order_check_matches_a_reference_priority_queue() -> None:
    verdicts: Counter[bool] = Counter()
    for seed in range(400):
        history, kept = random_queue_history(Random(seed))
        verdicts[kept] += 1
        found = check_tasks(history)
        assert (found.verdict == "yes") is kept, (seed, found)
    assert min(verdicts.values()) > 100, verdicts


def random_queue_history(rng: Random) -> tuple[list[Entry], bool]:
    """Submit and claim for one node; also return whether each claim took the queue's head."""
    history: list[Entry] = []
    queue: list[tuple[int, int, str]] = []
    revision, kept = 1, True

    def done(f: str, value: Any, answer: Any) -> None:
        history.append(Entry(0, "invoke", f, None, value, 0))
        history.append(Entry(0, "ok", f, None, answer, 0))

    done("register", {"node": "n", "lease": 1}, {"registration": 1})
    careless = rng.random() < 0.5
    for number in range(12):
        revision += 1
        if rng.random() < 0.6:
            id_, priority = f"t{number}", rng.randint(0, 2)
            task = {"id": id_, "priority": priority, "node": "n"}
            done("submit", {"tasks": [task]}, {"created": {id_: revision}})
            queue.append((-priority, revision, id_))
            continue
        claims = []
        for _ in range(min(len(queue), rng.randint(1, 3))):
            taken = rng.choice(queue) if careless and rng.random() < 0.7 else min(queue)
            kept = kept and taken == min(queue)
            queue.remove(taken)
            claims.append([taken[2], revision, 1])
            revision += 1
        asked = {"node": "n", "registration": 1, "count": 3, "lease": 1}
        done("claim", asked, {"claims": claims})
    return history, kept

"""Seeded operation generators for the keyed workloads.

Written values are derived from the operation number, so each value that is read identifies the
write that produced it. A compare-and-set usually expects the last observed value, because it would
otherwise almost never succeed.
"""

from __future__ import annotations

from random import Random

from jepsen_like.workload.base import GeneratedOperation, View

STALE_CAS_RATE = 0.2
"""The fraction of compare-and-sets that expect an outdated value, to test the failure path."""

FORCED_RELEASE_RATE = 0.1
"""The probability of trying to release the mutex with a guessed token instead of acquiring it."""


def _pick_process(rng: Random, view: View) -> int:
    return rng.choice(view.free)


def generate_register_op(rng: Random, view: View) -> GeneratedOperation:
    """Generate reads, writes and compare-and-sets in the ratio 4:3:3."""
    f = rng.choices(("read", "write", "cas"), (4, 3, 3))[0]
    return GeneratedOperation(
        _pick_process(rng, view), f, register_op_argument(rng, f, view.known, view.number)
    )


def generate_kv_op(rng: Random, view: View) -> GeneratedOperation:
    """Generate reads, writes, compare-and-sets and deletes in the ratio 8:5:6:1."""
    f = rng.choices(("read", "write", "cas", "delete"), (8, 5, 6, 1))[0]
    return GeneratedOperation(
        _pick_process(rng, view), f, register_op_argument(rng, f, view.known, view.number)
    )


def register_op_argument(rng: Random, f: str, last_value: int | None, number: int) -> object:
    """Return the argument for a register operation."""
    if f == "write":
        return number
    if f != "cas":
        return None
    if last_value is not None and rng.random() < STALE_CAS_RATE:
        return [max(0, last_value - 1), number]
    return [last_value, number]


def generate_string_op(rng: Random, view: View) -> GeneratedOperation:
    """Generate gets, appends and puts in the ratio 4:5:1. The puts keep the values short."""
    f = rng.choices(("get", "append", "put"), (4, 5, 1))[0]
    return GeneratedOperation(
        _pick_process(rng, view), f, None if f == "get" else f"{view.number} "
    )


def generate_list_op(rng: Random, view: View) -> GeneratedOperation:
    """Generate appends and reads with equal probability."""
    f = rng.choice(("append", "read"))
    return GeneratedOperation(_pick_process(rng, view), f, view.number if f == "append" else None)


def generate_set_op(rng: Random, view: View) -> GeneratedOperation:
    """Generate adds and reads in the ratio 6:4."""
    f = rng.choices(("add", "read"), (6, 4))[0]
    return GeneratedOperation(_pick_process(rng, view), f, view.number if f == "add" else None)


def generate_counter_op(rng: Random, view: View) -> GeneratedOperation:
    """Generate adds of 1 to 5, and reads, with equal probability."""
    f = rng.choice(("add", "read"))
    return GeneratedOperation(
        _pick_process(rng, view), f, rng.randint(1, 5) if f == "add" else None
    )


def generate_queue_op(rng: Random, view: View) -> GeneratedOperation:
    """Generate enqueues and dequeues with equal probability."""
    f = rng.choice(("enqueue", "dequeue"))
    return GeneratedOperation(_pick_process(rng, view), f, view.number if f == "enqueue" else None)


def generate_mutex_op(rng: Random, view: View) -> GeneratedOperation:
    """Release the mutex if an idle process holds it. Otherwise, usually try to acquire it.

    Sometimes a process instead tries to release the mutex with a guessed token. Without these
    guesses, an acquire with an unknown outcome could leave the mutex locked forever.
    """
    for process in view.free:
        entry = view.last.get(process)
        if entry is not None and entry.f == "acquire" and entry.type == "ok":
            return GeneratedOperation(process, "release", entry.value)
    process = _pick_process(rng, view)
    if rng.random() < FORCED_RELEASE_RATE:
        return GeneratedOperation(process, "release", (view.known or 0) + rng.randint(0, 1))
    return GeneratedOperation(process, "acquire", None)

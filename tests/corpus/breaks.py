"""The correct programs that a release ran, and this tree does not.

Each breaks the promise in ``docs/reference/compatibility.md``, which lists them for users.
"""

from typing import NamedTuple

from tests.golden.release import V0_7, V0_8, V0_9, V0_10, V1_1, Release


class Break(NamedTuple):
    """The last release that was right, a part of today's output or error, and why that stays."""

    worked_in: Release
    symptom: str
    reason: str


BREAKS = {
    "caches/dictionary_in_command": Break(
        V0_7,
        "SLUGS is not a field",
        "The scan cannot tell a cache from state that a restart would lose.",
    ),
    "commands/unused_clock_fallback": Break(
        V0_7, "reads a clock", "The scan cannot tell that a branch never runs."
    ),
    "collections/counter_in_dict_field": Break(
        V0_7,
        "would come back as a dict",
        "The field would silently change its class after the command.",
    ),
    "collections/one_list_in_two_fields": Break(
        V0_7, "also stored in", "The list would silently become two after the command."
    ),
    "nodes/variable_like_peers": Break(
        V0_7, "PAXOS_PEER", "With a misspelled peer list, each node would form its own cluster."
    ),
    "nodes/empty_variable": Break(
        V0_8,
        "is set but empty",
        "After a failed template, a node would run without an archive or TLS.",
    ),
    "sets/maximum_by_rank": Break(
        V0_8, "use sorted()", "The scan cannot tell that the key has no ties."
    ),
    "tasks/pure_task_in_command": Break(
        V0_8,
        "enqueue",
        "Most tasks have side effects, which every replica and replay would repeat.",
    ),
    "types/unnamed_time_zone": Break(
        V0_8, "without a key", "The zone would silently become a fixed offset."
    ),
    "constants/scratch_record": Break(
        V0_9,
        "RequestFailed: negative",
        "Resetting every object in a variable would also reset the program's settings.",
    ),
    "long/dropped_handle": Break(
        V0_9, "DirectoryInUse", "Programs of 0.10.0 may keep only the client of their node."
    ),
    "long/main_loop": Break(
        V0_9, "gave up", "Health checks that were written for 0.10.0 rely on the new meaning."
    ),
    "long/report_with_metric": Break(
        V0_9,
        "writes waited",
        "A query that shares an object with other code may not be thread-safe.",
    ),
    "nodes/own_variable": Break(
        V0_9, "PAXOS_SYNC", "Deployments of 0.10.0 set tuning keys with these variables."
    ),
    "types/decimal_context_of_caller": Break(
        V0_9, "1.00E+3", "Programs of 0.10.0 set the context of their commands in this way."
    ),
    "constants/thread_changes_passed_settings": Break(
        V0_10,
        "hello",
        "The library might have made that change, and a rejected command's change must not leak.",
    ),
    "nodes/isolated_bounded_read": Break(
        V1_1,
        'read with level="local"',
        "The read would show results that the majority may contradict.",
    ),
    "types/plain_state": Break(
        V1_1, "does not derive from typed.State", "A command that fails would keep its changes."
    ),
}

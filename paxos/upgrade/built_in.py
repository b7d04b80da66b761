"""The rules of the built-in state machines below feature level 12.

Each function rejects the commands that a level lacked, with the error of that time. It then runs
today's code, on parts that it has replaced for this one step. For example, a slot from before
quotas runs with a quota that nothing can reach. The machine's own class, which may be a user's
subclass, stays as it is.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import groupby

from paxos.core.config import FEATURE_MIN
from paxos.core.state_machine import CommandFailed, Stamp
from paxos.upgrade import levels
from paxos.upgrade.task_log import EarlyBindingTransitions, Level8Schedules, Level8Transitions
from statemachines.common import send_format
from statemachines.common.fields import Fields, expect_fields, fail_malformed, unpack_fields
from statemachines.common.old_rules import OldRules
from statemachines.common.quota import QUOTA, Quota
from statemachines.config_copy.machine import ConfigCopy
from statemachines.config_copy.send_queue import SendQueue, _Entry
from statemachines.config_copy.send_queues import SendQueues
from statemachines.edge_config import format as config
from statemachines.edge_config.machine import EdgeConfig, evaluate_condition
from statemachines.task_log import format as tasks
from statemachines.task_log.machine import TaskLog

_NO_QUOTA = Quota(sys.maxsize, sys.maxsize)


class _BuiltInRules:
    """See ``OldRules``."""

    def apply_config(self, machine: EdgeConfig, command: bytes, at: Stamp) -> bytes:
        if at.feature < levels.KV:
            _check_level_6_command(machine, unpack_fields(command, config.FORMAT), at)
        with _old_config(machine, at.feature):
            return EdgeConfig.apply(machine, command, _as_current(at))

    def apply_all_config(
        self, machine: EdgeConfig, commands: Sequence[bytes], at: Stamp
    ) -> list[bytes | Exception]:
        results: list[bytes | Exception] = []
        for are_puts, run in groupby(commands, lambda each: each.startswith(config.PUT_PREFIX)):
            if are_puts:  # they trim the history once, at the end of their run
                first = _as_current(at).moved_to(at.position + len(results))
                with _old_config(machine, at.feature):
                    results += EdgeConfig.apply_all(machine, list(run), first)
                continue
            for command in run:
                try:
                    results.append(machine.apply(command, at.moved_to(at.position + len(results))))
                except MemoryError:
                    raise
                except Exception as error:  # noqa: BLE001 - becomes the result, as in ``apply``
                    results.append(error)
        return results

    def pass_config_time(self, machine: EdgeConfig, at: Stamp) -> None:
        with _old_config(machine, at.feature):
            EdgeConfig.pass_time(machine, _as_current(at))

    def apply_copy(self, machine: ConfigCopy, command: bytes, at: Stamp) -> bytes:
        is_for_queue = command.startswith(send_format.PREFIX)
        if is_for_queue and at.feature < levels.SEND:
            unpack_fields(command, config.FORMAT)  # raises, because the prefix is not msgpack
        with ExitStack() as step:
            if at.feature < levels.UPLOAD_LIMIT:
                step.enter_context(_replaced(machine, "_upload_bytes_max", sys.maxsize))
            if is_for_queue and at.feature < levels.RESEND:
                step.enter_context(_replaced(machine.send_queues, "__class__", _Level10Queues))
                for queue in machine.send_queues.by_machine.values():
                    step.enter_context(_replaced(queue, "__class__", _Level10Queue))
            return ConfigCopy.apply(machine, command, _as_current(at))

    def apply_tasks(self, machine: TaskLog, command: bytes, at: Stamp) -> bytes:
        if at.feature < levels.TASK_ISOLATION:
            _check_level_8_task_command(unpack_fields(command, tasks.FORMAT), at)
        current = _as_current(at)
        if at.feature < levels.HIDDEN_PATHS:
            current.caller = ""  # so a refusal names the workers
        with _old_task_log(machine, at.feature):
            return TaskLog.apply(machine, command, current)

    def pass_tasks_time(self, machine: TaskLog, at: Stamp) -> None:
        with _old_task_log(machine, at.feature):
            TaskLog.pass_time(machine, _as_current(at))


OLD_RULES: OldRules = _BuiltInRules()


def _as_current(at: Stamp) -> Stamp:
    current = at.moved_to(at.position)
    current.feature = FEATURE_MIN
    return current


@contextmanager
def _replaced(owner: object, attribute: str, value: object) -> Iterator[None]:
    original = getattr(owner, attribute)
    setattr(owner, attribute, value)
    try:
        yield
    finally:
        setattr(owner, attribute, original)


# --- the configuration store ---


def _check_level_6_command(machine: EdgeConfig, fields: Fields, at: Stamp) -> None:
    """Raise the errors that only the levels below 7 had, unless another error precedes them."""
    kind = fields[1]
    if kind == QUOTA and at.feature < levels.QUOTAS:
        raise CommandFailed(config.UNKNOWN_COMMAND_ERROR)
    if kind != config.TRANSACTION:
        return
    expect_fields(fields, 5)
    _, _, conditions, then, otherwise = fields
    limits = machine._limits_by_format[config.FORMAT]
    config.check_conditions(conditions, limits)
    for operations in (then, otherwise):
        config.check_operations(operations, limits, with_leases=at.has_calendar)
    live = machine._store.live_version
    succeeded = all(evaluate_condition(live(key), *rest) for key, *rest in conditions)
    machine._check_response_size(then if succeeded else otherwise, allows_one_read=False)


@contextmanager
def _old_config(machine: EdgeConfig, level: int) -> Iterator[None]:
    with ExitStack() as step:
        if level < levels.QUOTAS:
            step.enter_context(_replaced(machine, "_quota", _NO_QUOTA))
        if level < levels.COMPACTED_DELETIONS and machine._store.compacted_deletions is None:
            # This discards the log of deletions that the step may begin.
            step.enter_context(_replaced(machine._store, "compacted_deletions", None))
        yield


# --- the send queues of an edge ---


class _Level10Queues(SendQueues):
    """The commands that the cluster has lost are evicted like any other."""

    def apply(self, command: bytes, at: Stamp) -> bytes:
        if send_format.decode_request(command)[0] == send_format.Kind.DECIDE_CHANGE:
            fail_malformed("not a command of a send queue")
        return super().apply(command, at)

    def _protect_missing(self, room: int) -> None:
        pass

    def _free_space(self) -> None:
        for queue in self._queues.values() if self._bytes_max else ():
            while sum(each.size for each in self._queues.values()) > self._bytes_max:
                if not queue.drop_oldest(None):
                    break


class _Level10Queue(SendQueue):
    """The refusal of a lost command counts as its outcome."""

    def _settle_unless_lost(self, verdict: int, data: bytes) -> _Entry:
        return self._settle_next(verdict, data)


# --- the task log ---


def _check_level_8_task_command(fields: Fields, at: Stamp) -> None:
    kind = fields[1]
    if (
        (kind == QUOTA and at.feature < levels.QUOTAS)
        or (kind in tasks.SCHEDULER_COMMANDS and at.feature < levels.SCHEDULER)
        or kind in tasks.ISOLATION_COMMANDS
    ):
        fail_malformed("unknown command")
    if kind == tasks.COMPLETE:
        expect_fields(fields, 5)  # a result had no details


@contextmanager
def _old_task_log(machine: TaskLog, level: int) -> Iterator[None]:
    transitions = machine._transitions
    with ExitStack() as step:
        if level < levels.QUOTAS:
            step.enter_context(_replaced(machine._store, "quota", _NO_QUOTA))
        if level < levels.TASK_ISOLATION:
            binds_early = level < levels.SCHEDULER and not transitions.late_binding
            old_class = EarlyBindingTransitions if binds_early else Level8Transitions
            step.enter_context(_replaced(transitions, "__class__", old_class))
            step.enter_context(_replaced(transitions.schedules, "__class__", Level8Schedules))
        yield

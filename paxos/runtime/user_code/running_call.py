"""The command, timer, migration or query that a stack belongs to.

The executor stores its slot and command. The stack adds the application's function and line, and
tells the other kinds of call apart. No variable of a frame is read, and no application code runs.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from types import FrameType

from paxos.core.ids import Slot
from paxos.core.serving import hooks
from paxos.core.serving.executor import Executor, applying_executors
from paxos.core.serving.rehearsal import RehearsalCoordinator
from paxos.core.serving.timers import TimerScheduler
from paxos.core.serving.versions import VersionRegistry
from paxos.replay.command_text import command_name, format_command
from paxos.runtime.user_code.thread_inspection import is_user_frame, name_running_code
from statemachines.common.machine_kinds import is_typed

_KINDS = {
    Executor.query.__code__: "query",
    Executor.watch.__code__: "query",
    TimerScheduler.fire.__code__: "timer",
    TimerScheduler._get_due_time.__code__: "timer",
    VersionRegistry._migrate.__code__: "migration",
    VersionRegistry._verify_migration.__code__: "migration",
    RehearsalCoordinator.begin.__code__: "rehearsal",
    RehearsalCoordinator._fail.__code__: "rehearsal",
    hooks.rehearse.__code__: "rehearsal",
}


@dataclass(slots=True)
class RunningCall:
    """A call of a state machine. Two samples of the same call are equal.

    Attributes:
        kind: "command", "query", "timer", "migration" or "rehearsal", or empty for other work.
        slot: The slot that is being applied, or 0.
        position: The command's position in the slot.
        name: The name of a typed command, or else ``function``.
        function: The outermost function of the application, such as ``Shop.pass_time``.
        line: The innermost line of the application.
        command: The command with its arguments, truncated and without secrets.
    """

    kind: str = ""
    slot: Slot = 0
    position: int = 0
    name: str = field(default="", compare=False)
    function: str = field(default="", compare=False)
    line: str = field(default="", compare=False)
    command: str = field(default="", compare=False)


def identify_call(stack: Iterable[tuple[FrameType, int]], executor: Executor | None) -> RunningCall:
    """Identify the call in frames and their line numbers, outermost first.

    ``executor`` is the one that is applying a batch in that stack, if any.
    """
    call, command, is_in_core = RunningCall(), None, False
    if executor is not None:
        call.slot = executor.applied_through
        if (current := executor.current_command) is not None:
            call.kind = "command"
            _, call.position, command = current
    for frame, line in stack:
        code = frame.f_code
        call.kind = _KINDS.get(code, call.kind)
        is_in_core |= str(frame.f_globals.get("__name__")).startswith("paxos.core.")
        if is_in_core and is_user_frame(frame):
            call.function = call.function or code.co_qualname
            call.line = f"{code.co_filename}:{line}"
    call.name = call.function
    if command is not None:
        call.name = command_name(command) or call.function
        call.command = format_command(command)
    return call


def name_slow_call(thread_id: int) -> tuple[str, bool]:
    """Like ``name_running_code``, but also name a typed command while its records are encoded."""
    name, is_user_name = name_running_code(thread_id)
    executor = applying_executors.get(thread_id)
    if executor is None or (is_user_name and name.endswith(".apply")):
        return name, is_user_name
    machine, _, command = executor.current_command or ("", 0, None)
    is_typed_command = is_typed(executor.versions.machines.get(machine))
    if is_typed_command and command and (wire_name := command_name(command)):
        return f"{wire_name}.apply", True
    return name, is_user_name

"""The command, timer, migration or query that a stack belongs to.

The slot and the command are read from the executor's frames, so a write pays nothing for them.
The variables of the application's frames are never read, and none of its code is called.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from types import FrameType

from paxos.core.ids import Slot
from paxos.core.serving import hooks
from paxos.core.serving.executor import Executor
from paxos.core.serving.rehearsal import RehearsalCoordinator
from paxos.core.serving.timers import TimerScheduler
from paxos.core.serving.versions import VersionRegistry
from paxos.replay.descriptions import command_name, format_command
from paxos.runtime.thread_inspection import is_user_frame, name_running_code, read_stack
from statemachines.typed import Machine

_KINDS = {
    Executor._apply_submit.__code__: "command",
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


def identify_call(stack: Iterable[tuple[FrameType, int]]) -> RunningCall:
    """Identify the call in frames and their line numbers, outermost first."""
    call, command, is_in_core = RunningCall(), None, False
    for frame, line in stack:
        code = frame.f_code
        call.kind = _KINDS.get(code, call.kind)
        is_in_core |= str(frame.f_globals.get("__name__")).startswith("paxos.core.")
        if code is Executor.apply.__code__:
            call.slot = frame.f_locals["slot"]
        elif code is Executor._apply_submit.__code__:
            # ``apply_all`` gets several commands at once, so it has no current one.
            call.position, command = frame.f_locals["position"], frame.f_locals.get("command")
        elif is_in_core and is_user_frame(frame):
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
    if not (is_user_name and name.endswith(".apply")):
        command = b""
        for frame, _ in read_stack(thread_id):
            if frame.f_code is Executor._apply_submit.__code__:
                command = frame.f_locals.get("command", b"")
            elif frame.f_code is Machine.apply.__code__ and (wire_name := command_name(command)):
                return f"{wire_name}.apply", True
    return name, is_user_name

"""The state machine that the tests add to a running cluster."""

from dataclasses import dataclass, field

from paxos import typed


@dataclass
class Audit(typed.State):
    lines: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Note(typed.Command[Audit, int]):
    line: str

    def apply(self, state, at):
        state.lines.append(self.line)
        return len(state.lines)


def machine():
    return typed.Machine(Audit, Note)

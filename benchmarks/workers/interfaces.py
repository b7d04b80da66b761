"""The typed state machine and the tasks that ``benchmarks.interfaces`` gives to its cluster."""

from dataclasses import dataclass

from paxos import Stamp, typed
from paxos.tasks import task


@dataclass
class Note(typed.State):
    """One text."""

    text: str = ""


@dataclass(frozen=True)
class Write(typed.Command[Note, int]):
    """Replace the text."""

    text: str

    def apply(self, state: Note, at: Stamp) -> int:
        """Return the text's length."""
        state.text = self.text
        return len(self.text)


def machine() -> typed.Machine[Note]:
    """Return the state machine."""
    return typed.Machine(Note, Write)


@task
def length(text: str) -> int:
    """Return the text's length."""
    return len(text)

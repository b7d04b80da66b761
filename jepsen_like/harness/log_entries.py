"""The events that change a state machine, as the harness logs and replays them."""

from __future__ import annotations

from typing import NamedTuple

from jepsen_like.harness import properties
from jepsen_like.harness.machine_calls import Answer, Factory, call
from jepsen_like.harness.properties import PropertyViolation, RequestText
from paxos.core.state_machine import HasSchema, Stamp, StateMachine, migrate, pass_time
from paxos.upgrade.machines import add_old_rules

NO_RESULT = Answer(b"", False)


class Command(NamedTuple):
    """A command. Its ``number`` distinguishes it from other commands with the same ``data``."""

    number: int
    data: bytes
    at: Stamp

    @property
    def key(self) -> object:
        """Identifies the entry on every node."""
        return self.number

    def run(self, machine: StateMachine) -> Answer:
        """Apply the command."""
        answer = call(machine.apply, self.data, self.at)
        if answer is None:
            raise PropertyViolation(properties.RESULTS_ARE_BYTES, f"apply returned None for {self}")
        return answer

    def __str__(self) -> str:
        return str(RequestText(self.data))


class Timers(NamedTuple):
    """The expiry of the timers that are due before the commands of a slot."""

    at: Stamp

    @property
    def key(self) -> object:
        """Identifies the entry on every node."""
        return ("timers", self.at.slot)

    def run(self, machine: StateMachine) -> Answer:
        """Fire the timers."""
        return call(pass_time, machine, self.at) or NO_RESULT

    def __str__(self) -> str:
        return f"the timers of slot {self.at.slot}"


class Migration(NamedTuple):
    """The conversion of the state to ``at.version``."""

    at: Stamp

    @property
    def key(self) -> object:
        """Identifies the entry on every node."""
        return ("migration", self.at.version)

    def run(self, machine: StateMachine) -> Answer:
        """Run the migration, if the state machine has one."""
        version = self.at.version
        return call(migrate, machine, version - 1, version, self.at) or NO_RESULT

    def __str__(self) -> str:
        return f"the migration to version {self.at.version}"


class Adoption(NamedTuple):
    """The switch of a typed state machine to ``at.version`` and to the commands in ``schema``.

    With ``initial_data``, it then takes the state of a machine from that factory.
    """

    schema: bytes
    at: Stamp
    initial_data: Factory | None = None

    @property
    def key(self) -> object:
        """Identifies the entry on every node."""
        return ("adoption", self.at.slot, self.at.version, self.schema)

    def run(self, machine: StateMachine) -> Answer:
        """Switch the state machine."""
        return call(self._switch, machine) or NO_RESULT

    def _switch(self, machine: StateMachine) -> None:
        assert isinstance(machine, HasSchema)
        add_old_rules(machine)  # the schema is empty if the members have no common one
        machine.adopt(self.at.version, self.schema)
        if self.initial_data is not None:
            source = self.initial_data()
            self._replace(initial_data=None)._switch(source)
            machine.restore(source.snapshot())

    def __str__(self) -> str:
        return f"the activation of version {self.at.version} in slot {self.at.slot}"


LogEntry = Command | Timers | Migration | Adoption


class Logged(NamedTuple):
    """A log entry, with its result, the resulting state, and the checksum of its changes."""

    entry: LogEntry
    answer: Answer
    state: bytes
    effect: int = 0

"""The ``InstrumentedMachine`` wrappers for versioned and typed state machines.

The replica detects these interfaces by their members, so each needs its own wrapper class.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from jepsen_like.harness import properties
from jepsen_like.harness.instrumented_machine import MACHINE_NAME, InstrumentedMachine, LogPosition
from jepsen_like.harness.log_entries import Adoption, Migration
from jepsen_like.harness.oracle import Oracle
from jepsen_like.harness.reference import ReferenceMachine
from paxos.core.config import FEATURE
from paxos.core.serving.hooks import rehearse
from paxos.core.state_machine import HasSchema, Stamp, StateMachine, Versioned, supported_versions
from statemachines.typed import Machine
from statemachines.typed.interface import rehearsal_warnings


class InstrumentedVersionedMachine(InstrumentedMachine):
    """A ``InstrumentedMachine`` state machine that implements ``Versioned``."""

    def __init__(
        self,
        node: str,
        oracle: Oracle,
        reference: ReferenceMachine,
        position: Callable[[], LogPosition],
    ) -> None:
        super().__init__(node, oracle, reference, position)
        self.oldest_version, self.machine_version = supported_versions(self._machine)
        self._version = self.oldest_version

    def migrate(self, at: Stamp) -> None:
        """Run one migration, and compare the state with the reference."""
        self._run(Migration(self._oracle.time.shift_stamp(at)))

    def rehearse(self, version: int, at: Stamp) -> Iterable[bytes]:
        """Try the migration on a copy of the state. A failure would block the upgrade forever."""
        at = self._oracle.time.shift_stamp(at)
        entry = Migration(at.at_version(version))
        try:
            first, second = (
                b"".join(rehearse(MACHINE_NAME, self._machine, version, at)) for _ in range(2)
            )
        except Exception as error:
            self._on_error(entry, error)
            raise
        text = "after {}, a copy on {} has the snapshot {}; a second copy has {}"
        args = (entry, self._node, *properties.diff_snapshots(first, second))
        properties.require(first == second, properties.SAME_STATE, text, *args)
        if isinstance(self._machine, Machine):
            self._oracle.migration_warnings.update(rehearsal_warnings(self._machine))
        return [first]


class InstrumentedTypedMachine(InstrumentedVersionedMachine):
    """A ``InstrumentedMachine`` state machine that implements ``HasSchema``."""

    def __init__(
        self,
        node: str,
        oracle: Oracle,
        reference: ReferenceMachine,
        position: Callable[[], LogPosition],
    ) -> None:
        super().__init__(node, oracle, reference, position)
        self._version = self.machine_version
        self._schema_activation: Adoption | None = None

    @property
    def _typed_machine(self) -> HasSchema:
        assert isinstance(self._machine, HasSchema)
        return self._machine

    def describe(self) -> bytes:
        """Delegate to the wrapped state machine."""
        return self._typed_machine.describe()

    def common_schema(
        self,
        version: int,
        described: Sequence[bytes],
        active: bytes,
        may_widen: bool,
        feature: int = FEATURE,
    ) -> bytes | None:
        """Delegate to the wrapped state machine."""
        return self._typed_machine.common_schema(version, described, active, may_widen, feature)

    def disabled(self) -> Sequence[str]:
        """Delegate to the wrapped state machine."""
        return self._typed_machine.disabled()

    def adopt(self, version: int, schema: bytes) -> None:
        """Switch to a version and schema, and compare the state with the reference."""
        slot, is_restoring = self._position()
        self._schema_activation = Adoption(schema, Stamp(slot, 0, 0).at_version(version))
        if not is_restoring:  # otherwise ``restore`` follows, which adopts it on a new instance
            initial_data = None if self.applied else self._oracle.initial_data
            self._run(self._schema_activation._replace(initial_data=initial_data))

    def _new_machine(self) -> StateMachine:
        machine = super()._new_machine()
        activation = self._schema_activation
        if activation is not None and (error := activation.run(machine).error):
            self._on_error(activation, error)
        return machine


def instrument(
    node: str, oracle: Oracle, reference: ReferenceMachine, position: Callable[[], LogPosition]
) -> InstrumentedMachine:
    """Return a node's wrapped state machine, which has the same version interfaces."""
    kind = (
        InstrumentedVersionedMachine
        if isinstance(reference.machine, Versioned)
        else InstrumentedMachine
    )
    if isinstance(reference.machine, HasSchema):
        kind = InstrumentedTypedMachine
    return kind(node, oracle, reference, position)

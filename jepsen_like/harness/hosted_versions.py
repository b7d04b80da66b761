"""The ``Hosted`` wrappers for state machines with versions, and for typed state machines.

The replica detects these interfaces by their members, so each needs its own wrapper class.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from jepsen_like.harness import properties
from jepsen_like.harness.instrumented_machine import MACHINE, Hosted, Position
from jepsen_like.harness.log_entries import Adoption, Migration
from jepsen_like.harness.oracle import Oracle
from jepsen_like.harness.reference import Reference
from paxos.core.hooks import rehearse
from paxos.core.state_machine import (
    Described,
    Stamp,
    StateMachine,
    Versioned,
    supported_versions,
)


class HostedVersioned(Hosted):
    """A ``Hosted`` state machine that implements ``Versioned``."""

    def __init__(
        self, node: str, oracle: Oracle, reference: Reference, position: Callable[[], Position]
    ) -> None:
        super().__init__(node, oracle, reference, position)
        self.oldest_version, self.machine_version = supported_versions(self._machine)
        self._version = self.oldest_version

    def migrate(self, at: Stamp) -> None:
        """Run one migration, and compare the state with the reference."""
        self._run(Migration(self._oracle.time.shifted(at)))

    def rehearse(self, version: int, at: Stamp) -> Iterable[bytes]:
        """Try the migration on a copy of the state. A failure would block the upgrade forever."""
        at = self._oracle.time.shifted(at)
        entry = Migration(at.at_version(version))
        try:
            first, second = (
                b"".join(rehearse(MACHINE, self._machine, version, at)) for _ in range(2)
            )
        except Exception as error:
            self._failed(entry, error)
            raise
        text = "after {}, a copy on {} has the snapshot {}; a second copy has {}"
        facts = (entry, self._node, *properties.beside(first, second))
        properties.keep(first == second, properties.SAME_RUN_SAME_STATE, text, *facts)
        return [first]


class HostedTyped(HostedVersioned):
    """A ``Hosted`` state machine that implements ``Described``."""

    def __init__(
        self, node: str, oracle: Oracle, reference: Reference, position: Callable[[], Position]
    ) -> None:
        super().__init__(node, oracle, reference, position)
        self._version = self.machine_version
        self._adopted: Adoption | None = None

    @property
    def _described(self) -> Described:
        assert isinstance(self._machine, Described)
        return self._machine

    def describe(self) -> bytes:
        """Delegate to the wrapped state machine."""
        return self._described.describe()

    def common_schema(
        self, version: int, described: Sequence[bytes], active: bytes, may_widen: bool
    ) -> bytes | None:
        """Delegate to the wrapped state machine."""
        return self._described.common_schema(version, described, active, may_widen)

    def disabled(self) -> Sequence[str]:
        """Delegate to the wrapped state machine."""
        return self._described.disabled()

    def adopt(self, version: int, schema: bytes) -> None:
        """Switch to a version and schema, and compare the state with the reference."""
        slot, is_restoring = self._position()
        self._adopted = Adoption(schema, Stamp(slot, 0, 0).at_version(version))
        if not is_restoring:  # otherwise ``restore`` follows, which adopts it on a new instance
            self._run(self._adopted)

    def _blank(self) -> StateMachine:
        machine = super()._blank()
        if self._adopted is not None and (error := self._adopted.run(machine).error):
            self._failed(self._adopted, error)
        return machine


def host(
    node: str, oracle: Oracle, reference: Reference, position: Callable[[], Position]
) -> Hosted:
    """Return a node's wrapped state machine, which has the same version interfaces."""
    kind = HostedVersioned if isinstance(reference.machine, Versioned) else Hosted
    if isinstance(reference.machine, Described):
        kind = HostedTyped
    return kind(node, oracle, reference, position)

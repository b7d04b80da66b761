"""The generations of one machine, which together serve all versions that its code supports."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from enum import Enum
from itertools import chain

from paxos.core.state_machine import Placement
from statemachines.typed.checks.sharing import find_shared_object
from statemachines.typed.codec.serialization import classes_in
from statemachines.typed.generation import Generation
from statemachines.typed.values.names import is_record

_UNMIGRATED_VERSIONS_MAX = 100  # a version may be a date, such as 20270102


class Generations(tuple[Generation, ...]):
    """Generations in the order of their versions.

    Some methods take ``steps``: the versions that a switch passes through, up to its target.
    """

    __slots__ = ()

    def find(self, version: int) -> Generation:
        """Return the generation that serves a version."""
        return next(each for each in self if version <= each.last_version)

    def has_migration(self, version: int) -> bool:
        """Whether a migration leads to a version."""
        return any(version in each._migrations for each in self)

    def find_fields(self, attributes: Sequence[str]) -> dict[str, str]:
        """Return the attributes by wire name. Each is that of the latest state class that has it.

        Raises:
            TypeError: No state class has one of them.
        """
        names = {f.attribute: name for each in self for name, f in each.layout.fields.items()}
        for attribute in attributes:
            if attribute not in names:
                state = self[-1].layout
                raise TypeError(
                    f"{attribute!r} is not a field of {state.cls.__qualname__}, which has:"
                    f" {', '.join(state.attributes)}"
                )
        return {names[each]: each for each in attributes}

    def find_unmigrated(self, version: int) -> list[int]:
        """Return the latest versions up to ``version`` that no migration leads to."""
        steps = range(self[0].first_version + 1, version + 1)[-_UNMIGRATED_VERSIONS_MAX:]
        return [each for each in steps if not self.has_migration(each)]

    def can_reuse_items(self, steps: Sequence[int]) -> bool:
        """Whether every step takes over the items of a transactional state as they are."""
        return all(self.find(each).can_reuse_items(each) for each in steps)

    def place_migrations(self, steps: Sequence[int]) -> Placement:
        """Decide whether the rehearsal of these steps may run in a thread."""
        for step in steps:
            placement = self.find(step).place_migration(step, self.find(step - 1))
            if not placement.allows_thread:
                return placement
        return Placement(True)

    def restore_shares_objects(self) -> bool:
        """Whether the constructors that a restore runs use an object that a query may be using."""
        classes = [cls for each in self for cls in each.layout.classes]
        return bool(find_shared_object(classes, only_constructs=True))

    def replicated_code(self) -> Iterator[object]:
        """Yield the classes and functions that the results of commands depend on."""
        for generation in self:
            commands = generation.requests.commands.values()
            classes = chain(generation.layout.classes, *map(classes_in, commands))
            # Any other class is a library's, such as pydantic's ``HttpUrl``.
            yield from (each for each in classes if is_record(each) or issubclass(each, Enum))
            yield dict(generation._migrations)

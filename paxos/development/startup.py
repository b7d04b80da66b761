"""Starting a node in development mode: its checks, its state, and its log in memory."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial

from paxos import service
from paxos.cluster import FILE_NAME, ClusterFile, NodeEntry
from paxos.cluster.machines import DEFAULT_MACHINES, MachineClaim
from paxos.cluster.startup import check_determinism
from paxos.codec.snapshot import SnapshotInvalid, encode
from paxos.core.config import FEATURE, Governing
from paxos.core.errors import ConfigurationInvalid, MachineIncompatible
from paxos.core.serving.executor import Executor
from paxos.core.serving.hooks import summarize_error
from paxos.core.serving.roster import ROSTER_NAME
from paxos.core.snapshot import Snapshot
from paxos.core.state_machine import StateMachine
from paxos.development.directory import DevelopmentDirectory
from paxos.development.node import DevelopmentNode
from paxos.development.reload import StateUnusable, fit_to_code, last_migrations, running_machines
from paxos.development.saved_state import (
    SYSTEM_SECTIONS,
    SavedState,
    decode_state,
    encode_state,
    read_executor,
)
from paxos.formation.files import open_locked_directory
from paxos.formation.settings import NodeSettings
from paxos.logging.setup import logger
from paxos.loop_clock import ignore_pauses
from paxos.runtime.node import Node
from paxos.storage.memory import MemoryStorage

_NODE = 1


def check_settings(settings: NodeSettings) -> None:
    """Refuse the settings of a production node, in which the mode is probably a leftover.

    Raises:
        ConfigurationInvalid: There is one.
    """
    conflicts = {
        "other peers (PAXOS_PEERS)": len(settings.placement.peers) > 1,
        "an archive (PAXOS_ARCHIVE)": settings.archive,
        "restore (PAXOS_RESTORE)": settings.restore,
        "a cluster ID (PAXOS_CLUSTER)": settings.placement.cluster,
    }
    if found := [name for name, is_set in conflicts.items() if is_set]:
        raise ConfigurationInvalid(
            f"development mode (PAXOS_DEV) cannot be used with {' or '.join(found)}, because it"
            " keeps no log and may start empty after an edit. Turn off one or the other"
        )


@asynccontextmanager
async def run_in_development(
    settings: NodeSettings,
    options: service.StartOptions,
    override: Callable[[ClusterFile], ClusterFile],
) -> AsyncIterator[tuple[Node, ClusterFile]]:
    """Run a node for the duration of the context. Yield it, and its cluster file in memory.

    ``override`` applies the settings to that file.

    Raises:
        ConfigurationInvalid, StorageError, TransportError: As for ``service.run_from_file``.
    """
    ignore_pauses()
    recorded = {**DEFAULT_MACHINES, **settings.classes} if options.machines is None else {}
    machines = options.make_machines(recorded)
    MachineClaim(machines)  # refuses a used instance before a state is loaded into it
    with open_locked_directory(settings.data) as files:
        keeper = _StateKeeper(DevelopmentDirectory(files, settings.data), machines)
        notes = keeper.state.notes
        entry = NodeEntry(_NODE, settings.placement.url, f"node-{_NODE}", notes.incarnation)
        file = ClusterFile(
            settings.data / FILE_NAME,
            notes.cluster,
            (entry,),
            options.classes(recorded),
            storage="memory",
            feature=FEATURE,
        )
        file = override(file)
        await check_determinism(file, _NODE, machines)
        async with service.run_from_file(
            file,
            _NODE,
            replace(options, machines=machines, storage=keeper.create_log(file)),
            url=settings.listen,
            peer_settings=settings,
            create_node=partial(DevelopmentNode, save=keeper.save),
        ) as node:
            assert isinstance(node, DevelopmentNode)
            await node.has_saved.wait()  # a directory that cannot be written fails the start
            yield node, file


class _StateKeeper:
    """Loads the state for new code, and saves it. Nothing is written before the first ``save``.

    Attributes:
        state: The state that the node starts from.
    """

    def __init__(
        self, directory: DevelopmentDirectory, machines: Mapping[str, StateMachine]
    ) -> None:
        self._directory = directory
        self._has_saved = False
        self._unusable_reason = ""
        self._removed_machines: list[str] = []
        state = SavedState()
        if (data := directory.read_state()) is not None:
            try:
                saved = decode_state(data)
                state = fit_to_code(saved, machines)
                self._removed_machines = [n for n in running_machines(saved) if n not in machines]
            except StateUnusable as error:
                self._unusable_reason = str(error)
            except SnapshotInvalid as error:
                self._unusable_reason = f"the saved state cannot be read: {error}"
        migrated_to = {**state.notes.migrated_to, **last_migrations(machines)}
        self._was_migrated = any(migrated_to[n] > old for n, old in state.notes.migrated_to.items())
        state = replace(state, notes=replace(state.notes, migrated_to=migrated_to))
        used = {*SYSTEM_SECTIONS, ROSTER_NAME, *machines}
        self.state = state.select(used)
        self._unused = state.select({*state.sections, *state.versions} - used)

    def create_log(self, file: ClusterFile) -> MemoryStorage:
        """Return a log that has only a snapshot of ``state``."""
        storage = MemoryStorage(file.identity(_NODE))
        if (head := self.state.head) is None:
            return storage
        storage.load()
        head = head._replace(governing=file.configurations().recorded(head.through))
        writer = storage.begin_snapshot(head.through)
        for piece in encode(Snapshot(head, self.state.parts)):
            writer.write(piece)
        writer.finish()
        storage.compact(head.through)
        storage.sync()
        storage.close()
        return storage.reopen()

    def save(self, executor: Executor, timeline: tuple[Governing, ...]) -> None:
        """Durably replace the saved state.

        Raises:
            StorageError: The directory cannot be written.
            MachineIncompatible: A state machine cannot take a snapshot.
        """
        try:
            state = read_executor(executor, timeline, self._unused)
        except MemoryError:
            raise
        except Exception as error:
            raise MachineIncompatible(
                "development mode saves the state after each write, and a state machine cannot take"
                f" a snapshot: {summarize_error(error)}. The last write was not acknowledged, and"
                " the saved state is unchanged: correct the code"
            ) from error
        if not self._has_saved:
            self._take_over_directory()
            self._has_saved = True
        self._directory.write_state(encode_state(state))

    def _take_over_directory(self) -> None:
        log = logger(node=_NODE)
        self._directory.stamp()
        log.info("development mode", code="development_mode", data=str(self._directory.path))
        # These are errors, because a program that has not configured logging prints nothing less.
        if self._unusable_reason:
            path = self._directory.move_aside()
            log.error(
                "state moved aside",
                code="state_moved_aside",
                why=self._unusable_reason,
                to=str(path),
            )
        elif self._was_migrated:  # a save may have caught the migration half written
            log.info(
                "state migrated", code="state_migrated", previous=str(self._directory.copy_aside())
            )
        for name in self._removed_machines:
            hint = "its state is kept until the code has a state machine of that name again"
            log.error(
                "state machine removed", code="state_machine_removed", machine=name, hint=hint
            )

"""Starting a node in development mode: its checks, its state, and its log in memory."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial

from paxos import service
from paxos.cluster import FILE_NAME, ClusterFile, NodeEntry
from paxos.cluster.code_checks import check_determinism
from paxos.cluster.machines import DEFAULT_MACHINES, MachineClaim
from paxos.codec.snapshot import encode
from paxos.core.config import FEATURE
from paxos.core.errors import ConfigurationInvalid
from paxos.core.snapshot import Snapshot
from paxos.development.directory import DevelopmentDirectory
from paxos.development.keeper import StateKeeper
from paxos.development.node import DevelopmentNode
from paxos.development.saved_state import (
    SavedState,
)
from paxos.formation.files import open_locked_directory
from paxos.formation.settings import NodeSettings
from paxos.logging.setup import logger
from paxos.runtime.node import Node
from paxos.storage.memory import MemoryStorage
from paxos.support.loop_clock import ignore_pauses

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
        directory = DevelopmentDirectory(files, settings.data)
        keeper = StateKeeper(directory, machines, logger(node=_NODE))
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
            replace(options, machines=machines, storage=_create_log(keeper.state, file)),
            url=settings.listen,
            peer_settings=settings,
            create_node=partial(DevelopmentNode, save=keeper.save),
        ) as node:
            assert isinstance(node, DevelopmentNode)
            await node.has_saved.wait()  # a directory that cannot be written fails the start
            yield node, file


def _create_log(state: SavedState, file: ClusterFile) -> MemoryStorage:
    """Return a log that has only a snapshot of ``state``."""
    storage = MemoryStorage(file.identity(_NODE))
    if (head := state.head) is None:
        return storage
    storage.load()
    head = head._replace(governing=file.configurations().recorded(head.through))
    writer = storage.begin_snapshot(head.through)
    for piece in encode(Snapshot(head, state.parts)):
        writer.write(piece)
    writer.finish()
    storage.compact(head.through)
    storage.sync()
    storage.close()
    return storage.reopen()

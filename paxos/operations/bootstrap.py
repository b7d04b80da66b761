"""Bootstrapping a new cluster from an old cluster's state, for restore and disaster recovery.

- The state machines, the replicated clock and the slot numbers carry over from the old cluster,
  because timestamps depend on them.
- A state machine that issues numbers (``Numbered``) skips all numbers that the old cluster could
  have issued after the snapshot. A number that a client still holds is never reused for another
  value.
- The cluster ID, the incarnations and the membership configuration are new, so old nodes and
  messages are rejected. Each new log starts at the slot after the snapshot.
- Sessions are dropped and their IDs are never reused. An old client's in-flight request ends with
  an unknown outcome, and never receives another client's result.
- In a secure cluster the ACL is restored, and the new cluster's first administrator is added to it.
  A cluster without authentication gets no ACL.
"""

from __future__ import annotations

import secrets
import shutil
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain, groupby
from operator import attrgetter
from pathlib import Path

from paxos import cluster as cluster_file
from paxos.cluster import FILE_NAME, ClusterFile, NodeEntry, StorageKind
from paxos.cluster.http_addresses import with_consecutive_ports, with_http
from paxos.cluster.machines import MachineInvalid, load_machines
from paxos.cluster.storage import open_storage
from paxos.codec.snapshot import encode, read
from paxos.core import hooks, roster
from paxos.core.acl import ACCESS, AccessControlList
from paxos.core.config import FEATURE, Governing
from paxos.core.errors import ensure
from paxos.core.messages import SnapshotName
from paxos.core.sessions import SessionTable
from paxos.core.snapshot import SESSIONS, Snapshot, SnapshotPart
from paxos.core.state_machine import Numbered, StateMachine, supported_versions
from paxos.core.versions import VERSIONS, Active, Versions
from paxos.operations.membership_plans import DirectoryTaken
from paxos.security.authority import ADMINISTRATOR, DIRECTORY, FIRST_SETTINGS, Authority
from paxos.storage.disk import create_private

SESSION_IDS_SKIPPED = 2**32
"""The number of session IDs that the new cluster skips.

It exceeds the number that the old cluster could have issued after the snapshot.
"""
STATE_NAME = "state.tmp"

Progress = Callable[[int, int], None]


@dataclass(frozen=True, slots=True)
class BootstrapPlan:
    """The settings of the new cluster.

    Attributes:
        directory: Must be empty or absent.
        urls: The URL of each node, starting with node 1.
        like: The old cluster file, which supplies the state machines, limits and ``alpha`` (the
            maximum number of slots in flight). State machines that the old cluster did not run
            start empty.
        storage: The storage back end.
        rights: Receives the old cluster's ACL.
        http: ``host:port`` of the monitoring endpoints, empty for none, or None to inherit them.
    """

    directory: Path
    urls: Sequence[str]
    like: ClusterFile
    storage: StorageKind
    rights: AccessControlList = field(default_factory=AccessControlList)
    http: str | None = None


def bootstrap_from(
    state: Snapshot, founding: BootstrapPlan, progress: Progress | None = None
) -> ClusterFile:
    """Bootstrap a cluster whose log starts from ``state``. On failure, its files are deleted.

    Args:
        state: The initial state. Its parts are read once.
        founding: The settings of the new cluster.
        progress: Called with the number of nodes created so far and the total.

    Raises:
        DirectoryTaken: The directory is not empty.
        ClusterFileInvalid: A URL is invalid.
        SnapshotInvalid: The state is corrupt.
        MachineInvalid: A state machine cannot be loaded.
        MakingUnavailable: The old cluster uses TLS, but the ``secure`` extra is not installed.
        StorageError: A data directory could not be created.
        OSError: The directory or a file could not be written.
    """
    directory = founding.directory
    if directory.exists() and (not directory.is_dir() or any(directory.iterdir())):
        raise DirectoryTaken(
            f"{directory} is not an empty directory", "Choose one that is empty or does not exist."
        )
    nodes = tuple(
        NodeEntry(node, url, f"node-{node}", secrets.randbelow(2**62) + 1)
        for node, url in enumerate(founding.urls, 1)
    )
    wanted = replace(
        founding.like,
        path=directory / FILE_NAME,
        cluster=secrets.token_hex(16),
        nodes=nodes,
        joined=(),
        feature=FEATURE,
        storage=founding.storage,
        # Certificates are specific to a cluster, so a secure cluster gets a new CA.
        tls=None if founding.like.tls is None else FIRST_SETTINGS,
    )
    if founding.http is not None:
        wanted = replace(wanted, serving=replace(wanted.serving, http=founding.http))
    cluster_file.parse(cluster_file.dump(wanted), wanted.path)  # validates the addresses
    text = cluster_file.dump(replace(wanted, nodes=_monitored(nodes, founding)))
    made = cluster_file.parse(text, wanted.path)
    directory.mkdir(parents=True, exist_ok=True)
    held = directory / STATE_NAME
    try:
        size = _write_state(made, state, held, founding.rights)
        for entry in made.nodes:
            cluster_file.create_data_directory(made, entry.id)
            _fill(made, entry.id, _opened(held, size))
            if progress is not None:
                progress(entry.id, len(made.nodes))
        held.unlink()
        if made.tls is not None:
            Authority(directory, made.cluster).found(made.urls)
        cluster_file.write_durably(made.path, text)
    except BaseException:
        for entry in made.nodes:
            shutil.rmtree(made.data_directory(entry.id), ignore_errors=True)
        shutil.rmtree(directory / DIRECTORY, ignore_errors=True)
        held.unlink(missing_ok=True)
        made.path.unlink(missing_ok=True)
        raise
    return made


def _monitored(nodes: Sequence[NodeEntry], founding: BootstrapPlan) -> tuple[NodeEntry, ...]:
    """Return the nodes with monitoring addresses that do not collide."""
    like = founding.like
    if founding.http is not None:
        return with_consecutive_ports(nodes, founding.http)
    if not any(entry.http for entry in like.entries):
        return with_consecutive_ports(nodes, like.serving.http)
    made = list(nodes)
    for index, entry in enumerate(nodes):
        made[index] = with_http(entry, like, made[:index] + made[index + 1 :], entry.id)
    return tuple(made)


def _write_state(
    cluster: ClusterFile, state: Snapshot, path: Path, rights: AccessControlList
) -> int:
    """Write the initial snapshot to a file, and return its size.

    Every node needs the snapshot, but the parts of ``state`` can be read only once.
    """
    founding = Governing(1, cluster.configurations().latest)
    head = state.head._replace(governing=(founding,))
    size = 0
    with create_private(path) as file:
        for piece in encode(Snapshot(head, lambda: _initial_parts(cluster, state, rights))):
            size += file.write(piece)
    return size


def _initial_parts(
    cluster: ClusterFile, state: Snapshot, rights: AccessControlList
) -> Iterator[SnapshotPart]:
    """Yield the parts of the initial snapshot. Newly added state machines start empty."""
    machines = load_machines(cluster.machines)
    ahead, versions = sorted(machines), Versions(machines)
    known = _without_sessions(state, rights, cluster.tls is not None)
    for section, parts in groupby(_with_roster(known, machines), key=attrgetter("section")):
        while section not in (SESSIONS, ACCESS, VERSIONS) and ahead and ahead[0] < section:
            name = ahead.pop(0)
            yield from _added(name, machines[name])
        if section == VERSIONS:
            versions.restore(part.chunk for part in parts)
            yield from (SnapshotPart(VERSIONS, chunk) for chunk in versions.capture())
        elif ahead and ahead[0] == section:
            if state.head.results_digest:  # before the first batch, no version is in force
                versions.adopt(section, state.head.through)
            yield from _skip_issued_numbers(section, machines[ahead.pop(0)], parts)
        else:
            yield from parts
    for name in ahead:
        yield from _added(name, machines[name])


def _with_roster(parts: Iterator[SnapshotPart], names: Iterable[str]) -> Iterator[SnapshotPart]:
    """Yield a snapshot's parts, with ``names`` added to its roster."""
    versions, chunks = Versions({}), []
    for part in parts:
        if part.section == VERSIONS:
            chunks.append(part.chunk)
        elif part.section in (SESSIONS, ACCESS):
            yield part
        else:
            parts = chain([part], parts)
            break
    versions.restore(chunks)
    before = versions.active.get(roster.ROSTER)
    names = {*names, *(roster.names_in(before.entry) if before else ())}
    versions.active[roster.ROSTER] = Active(roster.entry(0, names), 0)
    yield from (SnapshotPart(VERSIONS, chunk) for chunk in versions.capture())
    yield from parts


def _added(name: str, machine: StateMachine) -> Iterator[SnapshotPart]:
    """Return the parts of a state machine that the old cluster did not run.

    It has no activation entry, so it starts at version 1 and is then migrated.
    """
    if supported_versions(machine)[0] > 1:
        raise MachineInvalid(
            f"state machine {name!r} is not in the backup, so it starts at version 1, which its"
            " code does not support: remove its oldest_version"
        )
    return _state(name, machine)


def _skip_issued_numbers(
    name: str, machine: StateMachine, parts: Iterator[SnapshotPart]
) -> Iterator[SnapshotPart]:
    """Return a restored state machine's parts, skipping numbers that it may have issued."""
    if not isinstance(machine, Numbered):
        return parts
    hooks.restore(name, machine, (part.chunk for part in parts))
    hooks.skip_numbers(name, machine, time.time_ns() // 1000)
    return _state(name, machine)


def _state(name: str, machine: StateMachine) -> Iterator[SnapshotPart]:
    """Yield a state machine's snapshot chunks as parts."""
    try:
        for chunk in hooks.read_snapshot(machine):
            yield SnapshotPart(name, chunk)
    except MemoryError:
        raise
    except Exception as error:
        raise MachineInvalid(
            f"state machine {name!r} cannot take a snapshot: {hooks.summary(error)}. Correct"
            " snapshot() and repeat the command"
        ) from error


def _without_sessions(
    state: Snapshot, rights: AccessControlList, proves_names: bool
) -> Iterator[SnapshotPart]:
    for section, parts in groupby(state.parts(), key=attrgetter("section")):
        if section == ACCESS:
            rights.restore(part.chunk for part in parts)
            if proves_names:
                rights.name_administrator(ADMINISTRATOR)
                yield from (SnapshotPart(ACCESS, chunk) for chunk in rights.capture([]))
            continue
        if section != SESSIONS:
            yield from parts
            continue
        table = SessionTable(1)
        table.restore(part.chunk for part in parts)
        table.forget_all(SESSION_IDS_SKIPPED)
        for chunk in table.chunks():
            yield SnapshotPart(SESSIONS, chunk)


def _opened(path: Path, size: int) -> Snapshot:
    def read_at(offset: int, length: int) -> bytes:
        with path.open("rb") as file:
            file.seek(offset)
            return file.read(length)

    return read(size, read_at)


def _fill(cluster: ClusterFile, node: int, state: Snapshot) -> SnapshotName:
    """Install ``state`` as a new node's snapshot, and compact its log through that slot."""
    through = state.head.through
    storage = open_storage(cluster, node)
    try:
        loaded = storage.load()
        ensure(not loaded.records and loaded.snapshot is None, "a new data directory is not empty")
        writer = storage.begin_snapshot(through)
        for piece in encode(state):
            writer.write(piece)
        name = writer.finish()
        storage.compact(through)
        storage.sync()
        return name
    finally:
        storage.close()


def urls_from(transport: str, base_port: int, replicas: int) -> list[str]:
    """Return loopback URLs with consecutive ports, as ``paxos init`` does."""
    return [f"{transport}://127.0.0.1:{base_port + node}" for node in range(replicas)]

"""The files through which the processes that share a data directory decide which one hosts.

| file in the data directory                    | a process holds its lock while it          |
|-----------------------------------------------|--------------------------------------------|
| ``workers.lock``                              | is the host: it starts or runs the replica |
| ``workers.member.`` and a ``Member``          | may become the host                        |
| ``workers.serving.`` and a ``Serving``        | hosts a replica that has started           |

The kernel releases the locks of a process that is killed, so a file without a lock means nothing,
and nothing here is fsynced. Safety does not depend on these files: the replica still takes the
directory's own lock. What decides is in the names, because a node must start on a full disk.

The host also sets the modification time of ``workers.lock`` as its heartbeat. The file's content is
the times of the recent starts, and the code of the last one. It is empty if the disk was full.
"""

from __future__ import annotations

import errno
import fcntl
import json
import os
import secrets
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from hashlib import blake2b
from pathlib import Path
from typing import NamedTuple

from paxos.core.config import Part
from paxos.core.errors import ConfigurationInvalid
from paxos.core.ids import NodeId
from paxos.support.forks import close_descriptor, open_descriptor

HOST_LOCK = "workers.lock"
_MEMBER = "workers.member."
_SERVING = "workers.serving."
_LAST_CODE = " code="

_FLAGS = os.O_RDWR | os.O_CLOEXEC
_CONTENT_BYTES_MAX = 65_536


class Member(NamedTuple):
    """A process that may host.

    Attributes:
        server_rank: The rank of the process with which its server first joined.
        rank: It is higher than that of every process that was a member when this one joined.
        server: Identifies the web server that the process belongs to.
        code: Identifies its code.
        id: Its process ID, and a random suffix.
    """

    server_rank: int
    rank: int
    server: str
    code: str
    id: str

    @property
    def pid(self) -> str:
        """The process ID."""
        return self.id.partition("-")[0]


class Serving(NamedTuple):
    """A replica that has started."""

    code: str
    cluster: str
    node: NodeId
    part: Part


def digest(value: object) -> str:
    """Return a short text that tells values apart, suits a file name, and reveals no secret."""
    return blake2b(repr(value).encode(), digest_size=8).hexdigest()


class WorkerFiles:
    """One process's use of the files. Its methods raise ``OSError`` if the directory is unusable.

    A forked child holds none of its parent's locks, and may only call ``read_heartbeat``.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._host_lock = open_descriptor(directory / HOST_LOCK, _FLAGS | os.O_CREAT, 0o600)
        try:
            # A forked child keeps this one. It may have become a user that cannot open the file.
            self._heartbeat = os.open(directory / HOST_LOCK, os.O_RDONLY)
        except OSError:
            close_descriptor(self._host_lock)
            raise

    def close(self) -> None:
        """Close the host's lock file."""
        close_descriptor(self._host_lock)
        os.close(self._heartbeat)

    # --- members ----------------------------------------------------------------------------------

    @contextmanager
    def join(self, server: str, code: str, settings: Mapping[str, object]) -> Iterator[None]:
        """Be the newest member of ``server`` for the duration of the context.

        Raises:
            ConfigurationInvalid: Another member has other ``settings``.
        """
        digests = {name: digest(value) for name, value in settings.items()}
        for each in (*self._list(_MEMBER), *self._list(_SERVING)):
            self._remove_if_stale(each)
        members = self._list_members()
        rank = max((each.rank for each in members), default=0) + 1
        server_rank = next((each.server_rank for each in members if each.server == server), rank)
        name = _member_name(Member(server_rank, rank, server, code, _new_id()))
        # Before joining, so that a refused process does not make the host yield. And afterwards,
        # because of two processes that join at once, at least one then sees the other.
        self._check_settings(digests)
        with self._hold(name, json.dumps(digests)):
            self._check_settings(digests)
            yield

    def first_member(self) -> Member | None:
        """Return the member whose code the replica must run: the newest of the oldest server."""
        return next((m for m in self._list_members() if self._is_held(_member_name(m))), None)

    def current_code(self) -> str:
        """Return the code of ``first_member``, or "" if there is none."""
        return member.code if (member := self.first_member()) else ""

    def find_outdated_processes(self) -> list[str]:
        """Return the process IDs of the oldest server, if a later one waits with other code."""
        members = [each for each in self._list_members() if self._is_held(_member_name(each))]
        oldest = [each for each in members if each.server == members[0].server]
        is_outdated = any(each not in oldest and each.code != oldest[0].code for each in members)
        return [each.pid for each in oldest if is_outdated]

    def _list_members(self) -> list[Member]:
        members = []
        for name in self._list(_MEMBER):
            with suppress(ValueError):  # it is not one of ours
                server_rank, rank, server, code, member_id = name.removeprefix(_MEMBER).split(".")
                members.append(Member(int(server_rank), int(rank), server, code, member_id))
        return sorted(members, key=lambda each: (each.server_rank, -each.rank, each.id))

    def _check_settings(self, digests: Mapping[str, str]) -> None:
        for member in self._list_members():
            name = _member_name(member)
            try:
                theirs = json.loads((self._directory / name).read_bytes())
            except FileNotFoundError, ValueError:
                continue  # it has left, is about to write, or has found the disk full
            keys = sorted(k for k in {*digests, *theirs} if digests.get(k) != theirs.get(k))
            if keys and self._is_held(name):
                raise ConfigurationInvalid(
                    f"process {member.pid} shares {self._directory} with another"
                    f" value for {' and '.join(keys)}. Give every worker the same settings. To"
                    " change one, stop all workers first: a reload is not enough. For another"
                    " replica, use another directory"
                )

    # --- the host ---------------------------------------------------------------------------------

    def try_to_host(self) -> bool:
        """Take the host's lock, unless another process has it."""
        return _try_lock(self._host_lock, fcntl.LOCK_EX)

    def stop_hosting(self) -> None:
        """Release the host's lock."""
        fcntl.flock(self._host_lock, fcntl.LOCK_UN)

    @contextmanager
    def announce(self, serving: Serving) -> Iterator[None]:
        """Tell the other processes about the replica for the duration of the context."""
        code, cluster, node, part = serving
        with self._hold(f"{_SERVING}{code}.{cluster}.{node}.{part.name}.{_new_id()}"):
            yield

    def find_serving(self) -> Serving | None:
        """Return what the host has announced, or None while no replica has started."""
        for name in filter(self._is_held, self._list(_SERVING)):
            code, cluster, node, part, _ = name.removeprefix(_SERVING).split(".")
            return Serving(code, cluster, int(node), Part[part])
        return None

    def beat(self, *, is_healthy: bool) -> None:
        """Write the host's heartbeat."""
        if is_healthy:
            os.utime(self._host_lock)
        else:
            os.utime(self._host_lock, (0, 0))

    def read_heartbeat(self) -> int:
        """Return a value that changes with each heartbeat, or 0 if the replica hangs."""
        return os.fstat(self._heartbeat).st_mtime_ns

    def count_start(self, code: str, window_s: float) -> int:
        """Record that the host starts the replica. Return how many starts are that recent."""
        now = time.time()
        starts = [now]
        for word in os.pread(self._host_lock, _CONTENT_BYTES_MAX, 0).split():
            with suppress(ValueError):  # it is the code, or torn
                if 0 <= now - int(word) < window_s:
                    starts.append(int(word))
        times = " ".join(str(int(each)) for each in starts)
        _write_unless_full(self._host_lock, times + _LAST_CODE + code)
        return len(starts)

    def last_started_code(self) -> str:
        """Return the code that last started the replica, or "" if unknown. For the host only."""
        content = os.pread(self._host_lock, _CONTENT_BYTES_MAX, 0)
        return content.decode(errors="replace").partition(_LAST_CODE)[2]

    # --- files that count while they are locked ---------------------------------------------------

    def _list(self, prefix: str) -> list[str]:
        return [name for name in os.listdir(self._directory) if name.startswith(prefix)]

    @contextmanager
    def _hold(self, name: str, content: str = "") -> Iterator[None]:
        path, pid = self._directory / name, os.getpid()
        while True:
            descriptor = open_descriptor(path, _FLAGS | os.O_CREAT, 0o600)
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX)  # others lock it only for a test
                if os.fstat(descriptor).st_nlink:  # or another process took it for a stale one
                    try:
                        _write_unless_full(descriptor, content)
                        yield
                    finally:
                        if pid == os.getpid():  # a forked child may collect this generator
                            path.unlink(missing_ok=True)
                    return
            finally:
                close_descriptor(descriptor)

    @contextmanager
    def _test(self, name: str) -> Iterator[bool]:
        """Yield whether a process holds a file. If not, none can until the context ends."""
        try:
            descriptor = open_descriptor(self._directory / name, os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            descriptor = None
        try:
            yield descriptor is not None and not _try_lock(descriptor, fcntl.LOCK_SH)
        finally:
            if descriptor is not None:
                close_descriptor(descriptor)

    def _is_held(self, name: str) -> bool:
        with self._test(name) as is_held:
            return is_held

    def _remove_if_stale(self, name: str) -> None:
        with self._test(name) as is_held:
            if not is_held:
                (self._directory / name).unlink(missing_ok=True)


def _new_id() -> str:
    """No name is used twice, so a stale file cannot come to life while it is being deleted."""
    return f"{os.getpid()}-{secrets.token_hex(4)}"


def _member_name(member: Member) -> str:
    return _MEMBER + ".".join(map(str, member))


def _try_lock(descriptor: int, kind: int) -> bool:
    try:
        fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _write_unless_full(descriptor: int, text: str) -> None:
    try:
        os.ftruncate(descriptor, 0)
        os.pwrite(descriptor, text.encode(), 0)
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise

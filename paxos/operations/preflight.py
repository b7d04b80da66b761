"""Preflight checks of a host and a cluster file, used by ``paxos doctor``.

Each check returns what it observed and any diagnostics. The checks are read-only, except for a
temporary file in the data directory that measures fsync latency.
"""

from __future__ import annotations

import ipaddress
import os
import re
import resource
import shutil
import socket
import statistics
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from paxos.cluster import ClusterFile
from paxos.net.peer_identity import Identity
from paxos.operations.diagnostics import Diagnostic
from paxos.security.credentials import expiry_warning, format_date

MEMORY_FILE_SYSTEMS = frozenset({"tmpfs", "ramfs"})
NETWORK_FILE_SYSTEMS = frozenset({"nfs", "nfs4", "cifs", "smb3", "9p", "ceph", "fuse.glusterfs"})

MOUNT_TABLE_PATH = Path("/proc/self/mounts")
"""The Linux mount table."""

FSYNC_SAMPLES = 20
SLOW_FSYNC_THRESHOLD_S = 0.02
"""The fsync latency above which to warn. Typical: 1 ms on an SSD, 10 ms on a hard disk."""

FREE_BYTES_MIN = 1 << 30
"""The free space, in bytes, below which to warn. It fits a short log and two small snapshots."""

RESERVED_FDS = 256
"""The file descriptors that a node needs in addition to one per client."""

CLOCK_SKEW_MAX_S = 1.0
"""The clock skew above which to warn.

Consensus does not depend on clocks, but the wall-clock time that state machines see does.
"""


class PreflightResult(NamedTuple):
    """The result of one check: its subject, the observed value, and any diagnostics."""

    subject: str
    summary: str
    diagnostics: tuple[Diagnostic, ...] = ()


# --- the cluster file ---------------------------------------------------------------------------


def check_addresses(cluster: ClusterFile) -> PreflightResult:
    """Check for node addresses that other nodes cannot reach."""
    parts = {entry.id: urlsplit(entry.url) for entry in cluster.nodes}
    hosts = {node: part.hostname or "localhost" for node, part in parts.items()}
    return PreflightResult(
        "addresses",
        ", ".join(dict.fromkeys(hosts.values())),
        tuple(_diagnose_addresses(cluster, hosts)),
    )


def _diagnose_addresses(cluster: ClusterFile, hosts: Mapping[int, str]) -> Iterator[Diagnostic]:
    for url, count in Counter(entry.url for entry in cluster.nodes).items():
        if count > 1:
            yield Diagnostic(f"{count} nodes have the address {url}", "give each its own port")
    for node, host in hosts.items():
        if _has_ip_property(host, "is_unspecified"):
            yield Diagnostic(
                f"node {node} has the wildcard address {host}, which other hosts cannot connect to",
                "use the host's name or address; `paxos serve --url` sets a different listen"
                " address",
            )
    local = [
        node
        for node, host in hosts.items()
        if host == "localhost" or _has_ip_property(host, "is_loopback")
    ]
    if 0 < len(local) < len(hosts):
        yield Diagnostic(
            f"node {', '.join(map(str, local))} has a loopback address, which other hosts cannot"
            " reach",
            "use the host's name or address; for an existing cluster: `paxos member update N"
            " --url URL`",
        )


def _has_ip_property(host: str, attribute: str) -> bool:
    try:
        return bool(getattr(ipaddress.ip_address(host), attribute))
    except ValueError:
        return False  # a host name


# --- this machine -------------------------------------------------------------------------------


def check_open_files(clients_max: int) -> PreflightResult:
    """Check that the open file limit allows the maximum number of clients."""
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    required_fds = clients_max + RESERVED_FDS
    if limit == resource.RLIM_INFINITY:
        return PreflightResult("open files", "unlimited")
    diagnostic = Diagnostic(
        f"the open file limit is {limit}, but a node with the maximum number of clients needs"
        f" {required_fds}",
        f"run `ulimit -n {required_fds}` before starting it, or set"
        f" LimitNOFILE={required_fds} in its systemd"
        " unit",
    )
    return PreflightResult("open files", f"{limit} allowed", (diagnostic,) * (limit < required_fds))


def check_port(subject: str, host: str, port: int) -> PreflightResult:
    """Check that a node that is not running could listen on an address."""
    try:
        family, *_, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
        socket.create_server(address, family=family).close()
    except OSError as error:
        problem = Diagnostic(
            f"the node could not listen on {host}:{port}: {error.strerror or error}",
            "stop the process that has the port, or choose another. If the address is not this"
            " machine's, set PAXOS_LISTEN",
        )
        return PreflightResult(subject, "not available", (problem,))
    return PreflightResult(subject, f"{host}:{port} is free")


def check_disk(subject: str, directory: Path) -> PreflightResult:
    """Check the file system type, free space and fsync latency of a (future) data directory."""
    existing = next(filter(os.path.lexists, (directory, *directory.parents)))
    fsync_latency_s, fsync_text = 0.0, "but this user cannot create the directory"
    try:
        free = shutil.disk_usage(existing).free
        # systemd creates a service's directory, in a parent that only root can write to.
        with nullcontext() if existing == directory else suppress(PermissionError):
            fsync_latency_s = _fsync_latency_s(existing)
            fsync_text = f"an fsync takes {1000 * fsync_latency_s:.1f} ms"
    except OSError as error:
        problem = Diagnostic(
            f"cannot write in {directory}: {error.strerror}",
            "give the node a writable directory with free space, and run this as the node's user",
        )
        return PreflightResult(subject, "not writable", (problem,))
    kind = _file_system_type(existing, MOUNT_TABLE_PATH)
    diagnostics = []
    if kind in MEMORY_FILE_SYSTEMS:
        diagnostics.append(
            Diagnostic(
                "the file system is in memory, so a reboot loses the node's data and votes",
                "move the data directory to a disk",
            )
        )
    if kind in NETWORK_FILE_SYSTEMS:
        diagnostics.append(
            Diagnostic(
                "this is a network file system, which may lose acknowledged writes",
                "use a local disk",
            )
        )
    if free < FREE_BYTES_MIN:
        remedy = "free up disk space: a node with a full disk accepts no writes"
        diagnostics.append(Diagnostic(f"only {free >> 20} MiB are free", remedy))
    if fsync_latency_s > SLOW_FSYNC_THRESHOLD_S:
        diagnostics.append(
            Diagnostic(
                f"an fsync takes {1000 * fsync_latency_s:.0f} ms, and every write waits for one",
                "use a faster or dedicated disk",
            )
        )
    text = f"{kind + ', ' if kind else ''}{free / (1 << 30):.1f} GiB free, {fsync_text}"
    return PreflightResult(subject, text, tuple(diagnostics))


def _file_system_type(directory: Path, mount_table: Path) -> str:
    """Return the file system type of a directory, or ``""`` if it is unknown."""
    try:
        lines = mount_table.read_bytes().split(b"\n")[:-1]
    except OSError:
        return ""
    ancestors = {directory.resolve(), *directory.resolve().parents}
    fs_type, depth = "", 0
    for mount_point, kind in map(_parse_mount_line, lines):
        # The deepest mount point wins. If it is mounted more than once, the last entry wins.
        if Path(mount_point) in ancestors and len(mount_point) >= depth:
            fs_type, depth = kind, len(mount_point)
    return fs_type


def _parse_mount_line(line: bytes) -> tuple[str, str]:
    _, mount_point, kind, *_ = line.split(b" ")
    # The mount table escapes whitespace and backslashes as octal numbers.
    mount_point = re.sub(rb"\\([0-7]{3})", lambda match: bytes([int(match[1], 8)]), mount_point)
    return os.fsdecode(mount_point), kind.decode()


def _fsync_latency_s(directory: Path) -> float:
    """Return the median latency of a small write followed by an fsync, in seconds."""
    durations = []
    with tempfile.TemporaryFile(dir=directory) as file:
        for _ in range(FSYNC_SAMPLES):
            start = time.perf_counter()
            file.write(bytes(4096))
            file.flush()
            os.fsync(file.fileno())
            durations.append(time.perf_counter() - start)
    return statistics.median(durations)


# --- node status --------------------------------------------------------------------------------


def check_python_versions(documents: Sequence[Mapping[str, Any]]) -> PreflightResult:
    """Check that all replicas run the same minor version of Python."""
    versions = {document["node"]: document.get("python") or "unknown" for document in documents}
    minor_versions = {version.rpartition(".")[0] for version in versions.values()}
    text = ", ".join(f"{version} on node {node}" for node, version in versions.items())
    diagnostic = Diagnostic(
        "the replicas run different Python versions; only a node with the most common one can lead",
        "switch the remaining nodes one at a time, without long pauses",
    )
    return PreflightResult("Python", text, (diagnostic,) * (len(minor_versions) > 1))


RENEW_HINT = "run `paxos cert renew` on the host with the CA key"


def check_certificate(identity: Identity, now: float) -> PreflightResult:
    """Check whether a certificate is invalid or expires soon."""
    text = identity.fault or expiry_warning(identity, now)
    diagnostic = Diagnostic(text, RENEW_HINT)
    return PreflightResult(
        f"certificate of {identity}",
        f"until {format_date(identity.ends)}",
        (diagnostic,) * bool(text),
    )


def check_clocks(offsets: Mapping[int, float | None]) -> PreflightResult:
    """Check the clock skew between the replicas and this machine.

    Args:
        offsets: A lower bound on each node's clock offset from this machine, in seconds, or None
            if the node did not report its clock.
    """
    measured = {node: offset for node, offset in offsets.items() if offset is not None}
    diagnostics = [
        Diagnostic(
            f"the clock of node {node} differs from this machine's by {offset:+.1f} s",
            "synchronize both clocks with NTP (chrony, systemd-timesyncd)",
        )
        for node, offset in measured.items()
        if abs(offset) > CLOCK_SKEW_MAX_S
    ]
    diagnostics += [
        Diagnostic(f"node {node} did not report its clock", "check it with `paxos status`")
        for node in offsets
        if node not in measured
    ]
    max_skew = max(map(abs, measured.values()), default=0.0)
    return PreflightResult(
        "clocks", f"{len(measured)} within {max_skew:.1f} s of this one", tuple(diagnostics)
    )

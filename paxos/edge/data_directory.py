"""An edge's data directory: a single-node cluster, and the name of the edge's site. Blocking."""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path
from typing import Final
from urllib.parse import quote

from paxos import cluster as cluster_file
from paxos.cluster import FILE_NAME, ClusterFile
from paxos.cluster.storage import open_storage
from paxos.core.errors import ConfigurationInvalid
from paxos.edge import upstream_view
from paxos.edge.disk_budget import DISK_BYTES_MIN
from paxos.edge.follower import CONFIG_MACHINE
from paxos.fleet.key_layout import site_from_scope
from paxos.storage.base import Storage, StorageError
from paxos.storage.deferred_start import open_deferred_start_storage
from paxos.storage.disk import TEMPORARY_SUFFIX, write_atomically
from paxos.support.forks import hold_flock

EDGE_MACHINE_CLASS = "statemachines.config_copy:ConfigCopy"
"""The state machine of an edge. The text is stored in every edge's cluster file."""

SITE_FILE_NAME: Final = "site.json"
SCOPE_FILE_NAME: Final = "scope.json"
"""In a directory without ``SITE_FILE_NAME``, the first prefix in this file is the site's name."""

NODE_DIRECTORY_NAME: Final = "node-1"
_UNOPENED_LOG_FILE_STEMS: Final = frozenset({"lock", "identity", "segment-0000000001"})
"""The file stems of a log that was never opened. Opening a log creates its second segment."""


def default_path(site: str) -> Path:
    """Return a site's directory. It holds pending writes, so it never depends on ``cd``."""
    state = os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state"
    return Path(state, "paxos", "edges", quote(site, safe=""))


def bootstrap_or_load(data: Path) -> ClusterFile:
    """Return the cluster file of an edge's directory, and create the directory if necessary.

    Raises:
        ConfigurationInvalid: The directory holds something other than an edge.
        StorageError: The directory cannot be created.
    """
    if not (data / FILE_NAME).exists():
        try:
            data.mkdir(parents=True, exist_ok=True)
            # Two first starts must not mistake each other's files for leftovers.
            with hold_flock(data, os.O_RDONLY):
                if not (data / FILE_NAME).exists():
                    _remove_interrupted_bootstrap(data)
                    _require_space(data)
                    return cluster_file.bootstrap_cluster(
                        data, replicas=1, machines={CONFIG_MACHINE: EDGE_MACHINE_CLASS}
                    )
        except OSError as error:
            raise StorageError(f"{data}: cannot be created: {error.strerror or error}") from error
    cluster = cluster_file.load(data / FILE_NAME)
    if not is_edge(cluster):
        raise ConfigurationInvalid(
            f"{data} holds a replica of a cluster, not an edge: use another directory"
        )
    return cluster


def is_edge(cluster: ClusterFile) -> bool:
    """Return whether a cluster file is an edge's."""
    return cluster.machines.get(CONFIG_MACHINE) == EDGE_MACHINE_CLASS


def copy_site_files(old: Path, new: Path) -> None:
    """Give a recovered directory the site's name and the view of the upstream.

    Raises:
        OSError: A file that exists could not be copied.
    """
    for name in (upstream_view.FILE_NAME, SITE_FILE_NAME, SCOPE_FILE_NAME):
        if (old / name).exists():
            write_atomically(new / name, [(old / name).read_bytes()], mode=None)


def _require_space(data: Path) -> None:
    if (free := shutil.disk_usage(data).free) < DISK_BYTES_MIN:
        raise StorageError(
            f"{data}: a new edge needs {DISK_BYTES_MIN >> 20} MiB of disk space, but only"
            f" {free >> 20} MiB are free: free some, or use another disk"
        )


def _remove_interrupted_bootstrap(data: Path) -> None:
    """Empty the directory if it holds nothing but an unused log and an unfinished cluster file."""
    log, temp_paths = data / NODE_DIRECTORY_NAME, list(data.glob(f"cluster*{TEMPORARY_SUFFIX}"))
    if not log.is_dir() or not set(data.iterdir()) <= {log, *temp_paths}:
        return
    if all(path.stem in _UNOPENED_LOG_FILE_STEMS for path in log.iterdir()):
        for path in temp_paths:
            path.unlink()
        shutil.rmtree(log)


def open_log(cluster: ClusterFile) -> Storage:
    """Open the edge's log. Unlike a replica's log, it can be loaded while the disk is full."""
    if cluster.storage != "segments":
        return open_storage(cluster, 1)
    return open_deferred_start_storage(cluster.data_directory(1), cluster.identity(1))


def read_site_name(data: Path) -> str | None:
    """Return the name that the edge has used for its site so far, or None for a new edge.

    Raises:
        ConfigurationInvalid: The file that holds the name is corrupt.
    """
    for name in (SITE_FILE_NAME, SCOPE_FILE_NAME):
        try:
            stored = json.loads((data / name).read_bytes())
            return str(stored["site"]) if name == SITE_FILE_NAME else site_from_scope(stored)
        except FileNotFoundError, NotADirectoryError:
            continue
        except (ValueError, LookupError, TypeError) as error:
            raise ConfigurationInvalid(
                f"{data / name} is corrupt: delete it, and name the site with --site"
            ) from error
    return None


def write_site_name(data: Path, site: str) -> None:
    """Durably record the name of the edge's site. The caller must hold the lock of the log."""
    path = data / SITE_FILE_NAME
    try:
        write_atomically(path, [json.dumps({"site": site}).encode()], mode=None)
    except OSError as error:
        raise StorageError(f"{path}: cannot be written: {error.strerror or error}") from error

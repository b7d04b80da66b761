"""The checks of an archive that ``paxos doctor`` makes with its own credentials. They block."""

from __future__ import annotations

import os
import secrets
import tempfile
from pathlib import Path

from paxos.archive.coverage import restorable_ranges
from paxos.archive.errors import ArchiveUnreachable
from paxos.archive.files import ClusterArchive
from paxos.archive.settings import S3_PREFIX, parse_archive
from paxos.archive.store import open_store
from paxos.archive.verification import find_corrupt
from paxos.codec.newer_format import NewerFormat
from paxos.core.errors import ConfigurationInvalid
from paxos.core.ids import Slot
from paxos.operations.diagnostics import Diagnostic
from paxos.operations.preflight import PreflightResult

_ACCESS_REMEDY = "nodes must list, get, put and delete there; run this as the node's user"
_MISSING_FILES_REMEDY = (
    "check that this machine has the same volume or endpoint as the other nodes. If files were"
    " deleted, run `paxos backup` now"
)


def check_writable(location: str) -> PreflightResult:
    """Write and delete a file. This creates no directory, which may be a missing mount point."""
    try:
        if location.startswith(S3_PREFIX):
            store = open_store(location, is_patient=False)
            key = f"doctor-{secrets.token_hex(4)}"
            store.directories()
            store.write(key, [b"paxos doctor\n"])
            b"".join(store.read(key))
            store.delete([key])
        else:
            existing = next(filter(os.path.lexists, (Path(location), *Path(location).parents)))
            tempfile.TemporaryFile(dir=existing).close()
    except (ArchiveUnreachable, OSError) as error:
        problem = Diagnostic(f"cannot use {location}: {error}", _ACCESS_REMEDY)
        return PreflightResult("archive access", "denied", (problem,))
    return PreflightResult("archive access", f"{location} is writable")


def check_restorable(location: str, cluster: str, archived_through: Slot) -> PreflightResult:
    """Read back everything that a restore of the latest state needs.

    The files alone cannot show that they are the latest: a missing volume looks like a new archive.
    So they must reach ``archived_through``, a slot that the cluster has reported as archived.
    """
    try:
        parse_archive(location)  # checks that obstore is installed
        store = open_store(f"{location}/{cluster}", is_patient=False)
        archive = ClusterArchive(location, cluster, store)
        files = archive.list_files()
        corrupt = find_corrupt(archive.verify, files)
    except (ArchiveUnreachable, ConfigurationInvalid) as error:
        problem = Diagnostic(f"cannot read it: {error}", _ACCESS_REMEDY)
        return PreflightResult("archive contents", "unreadable", (problem,))
    if too_new := [
        f"{f.key}: {e}" for f, e in sorted(corrupt.items()) if isinstance(e, NewerFormat)
    ]:
        problem = Diagnostic(too_new[0], "upgrade multipaxos on this host")
        return PreflightResult("archive contents", "unreadable", (problem,))
    remedy = "run `paxos backup` now. A running cluster that notices it uploads a new snapshot"
    problems = [Diagnostic(f"{file.key}: {why}", remedy) for file, why in sorted(corrupt.items())]
    ranges = restorable_ranges(each for each in files if each not in corrupt)
    if files and (not ranges or ranges[-1].last < files[-1].last):
        problems.append(Diagnostic("the latest state cannot be restored", remedy))
    if (last := files[-1].last if files else 0) < archived_through:
        found = f"ends at slot {last}" if files else "has no files"
        text = f"the cluster has archived slot {archived_through}, but here {location} {found}"
        problems.append(Diagnostic(text, _MISSING_FILES_REMEDY))
    summary = f"can restore {ranges[-1]}" if ranges else "nothing can be restored"
    summary += " yet" * (not ranges and not problems)
    return PreflightResult("archive contents", summary, tuple(problems))

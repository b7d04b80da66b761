"""The exit status and hints for a backup file that cannot be read."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from paxos.cli.exits import CommandError, Exit
from paxos.codec.newer_format import NewerFormat
from paxos.codec.snapshot import SnapshotInvalid
from paxos.operations.backups import BackupInvalid


@contextmanager
def translate_corruption_errors(file: Path) -> Iterator[None]:
    """Translate the errors for a backup that is corrupt, or too new.

    Raises:
        CommandError: With exit status 5.
    """
    try:
        yield
    except (BackupInvalid, SnapshotInvalid) as error:
        text = str(error) if isinstance(error, BackupInvalid) else f"{file}: {error}"
        hints = [] if isinstance(error, NewerFormat) else ["Use another backup."]
        raise CommandError(Exit.CORRUPT, text, *hints) from error

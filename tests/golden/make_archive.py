"""Write a golden archive: ``python -m tests.golden.make_archive DIRECTORY``.

Run it once for each new archive format, and never change the files afterwards. The archive has the
log from slot 1, and a snapshot between the second and the third of three commands.
"""

from __future__ import annotations

import sys
import tempfile
from pathlib import Path

import trio

from paxos.archive import snapshot_uploads, uploader
from tests.archive.clusters import add_files, create, files_of, running
from tests.golden.any_release import archiver_of
from tests.waiting import until


async def write(directory: Path, archive: Path) -> None:
    uploader.DIGEST_TIME_FRACTION = 1
    made = create(directory)
    async with running(made, archive) as (node,):
        await node.client.config.put("site/fps", 25)
        await add_files(node, [1, 2])
        default, snapshot_uploads.REPLAY_BYTES_MIN = snapshot_uploads.REPLAY_BYTES_MIN, 1
        archiver_of(node).writer.checks.request_check()
        await until(files_of(made, archive).list_snapshots)
        snapshot_uploads.REPLAY_BYTES_MIN = default
        await add_files(node, [4])


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        trio.run(write, Path(scratch) / "cluster", Path(sys.argv[1]))

"""A recorded application on one node, unpacked for this tree to run."""

from __future__ import annotations

import json
import time
from collections.abc import Awaitable, Callable
from contextlib import chdir
from pathlib import Path
from typing import Any

import trio

import paxos
from tests.golden import release
from tests.waiting import HANG_GUARD_S

Scenario = Callable[[paxos.Client], Awaitable[None]]


class Recording:
    """An unpacked recording.

    Attributes:
        release: The release that wrote it.
        root: Its directory.
        contents: What the release reported.
        made: The cluster file that ``run`` starts.
    """

    def __init__(self, name: str, recorded: release.Release, directory: Path) -> None:
        release.extract(release.GOLDEN / f"{name}-{recorded.version}.tar.gz", directory)
        self.release = recorded
        self.root = root = directory / name
        self.contents = json.loads((root / "contents.json").read_text())
        self.made = release.move_to_free_ports(root / "cluster" / "cluster.toml")

    def run(self, scenario: Scenario, **options: Any) -> None:
        """Run the node with its clock at the time of the recording, so that no key expires."""
        offset_us = self.contents["time_us"] - time.time_ns() // 1000

        async def main() -> None:
            async with paxos.open_node(
                self.made, 1, wall_clock_us=lambda: time.time_ns() // 1000 + offset_us, **options
            ) as node:
                with trio.fail_after(HANG_GUARD_S):
                    await scenario(node.client)

        with chdir(self.root):  # the recorded policy has a relative path to the archive
            trio.run(main)

    async def run_command(self, *arguments: str) -> None:
        """Run ``paxos`` against the node."""
        await trio.run_process(release.command(*arguments, "--config", str(self.made.path)))

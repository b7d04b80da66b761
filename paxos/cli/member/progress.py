"""Shows how far a change of members is: results as lines, a moving bar on standard error.

Owns the words. A bar is drawn only for a person at a terminal, and goes away before a line is
printed; under ``--json`` there is one object per event on standard output, and nothing moves.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING

from paxos.cli.output import print_json, print_line, serve_line, warn
from paxos.cli.screen import progress_bar
from paxos.core.config import Configuration, Member, Part

if TYPE_CHECKING:
    from paxos.operations.join_directory import NewNode


class Teller:
    """Tells of one change.

    Args:
        as_json: Whether to print objects.
    """

    def __init__(self, as_json: bool) -> None:
        self._as_json = as_json
        self._said: set[str] = set()
        self._shares: dict[int, float] = {}  # by node that catches up: how far it is, up to 1
        self._drawn = ExitStack()
        self._move: Callable[[float], None] | None = None  # the bar that is drawn now

    @contextmanager
    def showing(self) -> Iterator[None]:
        """Tell inside the context; no bar outlives it."""
        with self._drawn:
            yield

    def _clear(self) -> None:
        """Make room for a line."""
        self._drawn.close()
        self._move = None

    def joined(self, node: NewNode) -> None:
        """Say that a node is a learner now, and how to run it."""
        self._clear()
        entry = node.entry
        line = serve_line(node.file.path, node.entry.id)
        if self._as_json:
            config = str(node.file.path)
            fields = {"node": entry.id, "url": entry.url, "config": config, "serve": line}
            print_json({"event": "joined", **fields})
            return
        what = "has joined as a learner, in"
        if node.member().part is Part.WITNESS:
            what = "joins as a witness once it runs, in"
        print_line(f"node {entry.id} {what} {node.file.path.parent}")
        print_line(f"  {line}    # run this on its machine: {entry.url}")

    def waiting(self, member: Member, reason: str) -> None:
        """Say, once for each reason, that a node does not answer yet."""
        why = reason.removeprefix(f"{member.url}: ")
        text = f"waiting for node {member.node} at {member.url}: {why}"
        if text not in self._said:
            self._said.add(text)
            self._clear()
            warn(text)

    def catching_up(self, member: Member, done: int, total: int) -> None:
        """Move the bar."""
        self._shares[member.node] = 1.0 if total == 0 else done / total
        if self._as_json:
            return
        if self._move is None:
            self._move = self._drawn.enter_context(progress_bar("catching up", 1.0))
        self._move(sum(self._shares.values()) / len(self._shares))

    def changed(self, configuration: Configuration, text: str) -> None:
        """Say that a change is settled."""
        self._clear()
        if self._as_json:
            print_json({"event": "settled", "version": configuration.version, "text": text})

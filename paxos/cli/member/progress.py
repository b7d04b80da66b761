"""Progress output for membership changes.

Results are printed as lines. If standard error is a terminal, it shows a progress bar, which is
cleared before each line. With ``--json``, each event is one object on standard output, and there is
no bar.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING

from paxos.cli.output import print_json, print_line, serve_command_line, warn
from paxos.cli.screen import progress_bar
from paxos.core.config import Configuration, Member, Part

if TYPE_CHECKING:
    from paxos.operations.join_directory import NewNode


class ProgressReporter:
    """Reports the progress of one membership change.

    Args:
        as_json: Whether to print JSON objects.
    """

    def __init__(self, as_json: bool) -> None:
        self._as_json = as_json
        self._printed_messages: set[str] = set()
        self._progress_by_node: dict[int, float] = {}  # catch-up progress by node, from 0 to 1
        self._bar_exit_stack = ExitStack()
        self._update_bar: Callable[[float], None] | None = None  # updates the current bar

    @contextmanager
    def display(self) -> Iterator[None]:
        """Return a context that clears the progress bar on exit."""
        with self._bar_exit_stack:
            yield

    def _clear_progress_bar(self) -> None:
        """Clear the progress bar before a line is printed."""
        self._bar_exit_stack.close()
        self._update_bar = None

    def joined(self, node: NewNode) -> None:
        """Report that a node has joined, and print the command that starts it."""
        self._clear_progress_bar()
        entry = node.entry
        line = serve_command_line(node.file.path, node.entry.id)
        if self._as_json:
            config = str(node.file.path)
            fields = {"node": entry.id, "url": entry.url, "config": config, "serve": line}
            print_json({"event": "joined", **fields})
            return
        action = "has joined as a learner, in"
        if node.member().part is Part.WITNESS:
            action = "joins as a witness once it runs, in"
        print_line(f"node {entry.id} {action} {node.file.path.parent}")
        print_line(f"  {line}    # run this on its machine: {entry.url}")
        if http := node.file.http(entry.id):
            print_line(f"  its monitoring endpoints are at http://{http}")

    def waiting(self, member: Member, reason: str) -> None:
        """Report that a node is not reachable yet, once per distinct reason."""
        detail = reason.removeprefix(f"{member.url}: ")
        text = f"waiting for node {member.node} at {member.url}: {detail}"
        if text not in self._printed_messages:
            self._printed_messages.add(text)
            self._clear_progress_bar()
            warn(text)

    def catching_up(self, member: Member, done: int, total: int) -> None:
        """Update the progress bar."""
        self._progress_by_node[member.node] = 1.0 if total == 0 else done / total
        if self._as_json:
            return
        if self._update_bar is None:
            self._update_bar = self._bar_exit_stack.enter_context(progress_bar("catching up", 1.0))
        self._update_bar(sum(self._progress_by_node.values()) / len(self._progress_by_node))

    def changed(self, configuration: Configuration, text: str) -> None:
        """Report that a configuration change is complete."""
        self._clear_progress_bar()
        if self._as_json:
            print_json({"event": "settled", "version": configuration.version, "text": text})

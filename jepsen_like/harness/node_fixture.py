"""The pytest fixture ``paxos_node``, which gives a test an empty node of its own.

Every pytest run imports this module, so it loads the library only once a test uses the fixture.
"""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from paxos.cluster.machines import MachineFactory
    from paxos.embedding.node_thread import BlockingNode


class EmptyNode:
    """The value of the fixture ``paxos_node``: a node in development mode, which is not running.

    During the test, ``open_node()`` runs this node, and ``open_client()`` connects to it. That also
    holds in child processes, because the fixture replaces the ``PAXOS_`` environment variables.

    Attributes:
        data: The node's data directory.
        url: The node's URL.
    """

    def __init__(self, data: Path, url: str, cleanup: ExitStack) -> None:
        self.data = data
        self.url = url
        self._cleanup = cleanup

    def start(self, machines: Mapping[str, MachineFactory] | None = None) -> BlockingNode:
        """Run the node until the end of the test, for a program that opens only a client.

        The result is a blocking node, whose ``client`` can seed or check the data. For an
        application that embeds its node, seed the data in ``with paxos_node.start(...) as node:``
        before the application starts.

        Args:
            machines: The state machines to run besides the built-in ones, as for ``open_node``.
        """
        from paxos.blocking import open_node

        node = open_node(data=self.data, url=self.url, machines=machines, builtins=True, dev=True)
        return self._cleanup.enter_context(node)


@pytest.fixture
def paxos_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EmptyNode]:
    """Point ``open_node()`` and ``open_client()`` at an empty node, and hide other ``PAXOS_*``.

    If the code under test opens only a client, call ``paxos_node.start(machines)``.

    Open the node or client during the test, and let a fixture that does so take ``paxos_node`` as
    an argument. Any that you leave open is closed after the test. A cached one belongs to an
    earlier test's node, so clear that cache in your fixture. A plain ``load_dotenv()`` cannot give
    the node your cluster, archive or certificates, but ``load_dotenv(override=True)`` can.
    """
    from paxos.support.development_defaults import CLEARABLE_VARIABLES

    with ExitStack() as cleanup:
        # Parallel tests could race for a free port. A socket's path must be shorter than pytest's.
        sockets = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="paxos-"))
        node = EmptyNode(
            tmp_path_factory.mktemp("paxos") / "data", f"unix://{sockets}/node", cleanup
        )
        patch = cleanup.enter_context(pytest.MonkeyPatch.context())
        for name in [name for name in os.environ if name.startswith("PAXOS_")]:
            patch.delenv(name)
        # If these were absent, loading a ``.env`` file could point them at a real cluster.
        patch.setenv("PAXOS_PEERS", node.url)
        for name in ("PAXOS_CONFIG", "PAXOS_TOKEN", *CLEARABLE_VARIABLES):
            patch.setenv(name, "")
        patch.setenv("PAXOS_DATA", str(node.data))
        patch.setenv("PAXOS_URL", node.url)
        patch.setenv("PAXOS_DEV", "1")
        cleanup.callback(close_abandoned, node.url)
        yield node


def close_abandoned(url: str) -> None:
    """Close the nodes and clients of ``url`` that are still open, as a factory leaves them."""
    if (module := sys.modules.get("paxos.client.bridge.thread")) is not None:
        module.stop_clients_of(url)

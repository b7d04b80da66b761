"""Three real nodes in this process, one of which can be kept behind the others.

The nodes reach each other through relays. A paused node's relays hold its traffic, while its
clients still reach it. A stale read is then certain, whereas SIGSTOP only makes it likely.
"""

import socket
import threading
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import permutations

import paxos
import transports
from paxos import cluster
from paxos.embedding.node_thread import BlockingNode
from paxos.testing.processes import free_base_port
from tests.cli.replicas import paxos as run_cli
from tests.waiting import wait_until

NODES = (1, 2, 3)
MACHINES = {"config": "statemachines.edge_config:EdgeConfig", "m": "tests.web.counter:Counter"}


class Relay:
    """Forwards connections to ``port``, whenever all ``gates`` are set."""

    def __init__(self, port, gates):
        self._port, self._gates = port, gates
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"tcp://127.0.0.1:{self._listener.getsockname()[1]}"
        self._threads = [threading.Thread(target=self._accept)]
        self._threads[0].start()

    def _accept(self):
        with suppress(OSError):  # the listener was shut down
            while True:
                thread = threading.Thread(target=self._serve, args=[self._listener.accept()[0]])
                self._threads.append(thread)
                thread.start()

    def _serve(self, near):
        with near, suppress(ConnectionError), socket.socket() as far:  # the node may be down
            far.connect(("127.0.0.1", self._port))
            back = threading.Thread(target=self._copy, args=[far, near])
            back.start()
            self._copy(near, far)
            back.join()

    def _copy(self, source, target):
        with suppress(OSError):  # either node has closed its end
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(65536):
                for gate in self._gates:
                    gate.wait()
                target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)

    def close(self):
        self._listener.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            thread.join()
        self._listener.close()


class _Detour:
    def __init__(self, urls, url):
        self._urls, self._transport = urls, transports.transport_for(url)
        self.schemes, self.listen = self._transport.schemes, self._transport.listen

    async def connect(self, url, *rest):
        return await self._transport.connect(self._urls.get(url, url), *rest)


class LaggingCluster:
    """The cluster. ``run`` makes a context manager of a function that opens a node."""

    def __init__(self, directory, run=BlockingNode):
        self._directory, self._run = directory, run
        self._port = free_base_port(len(NODES))
        self.file = cluster.bootstrap_cluster(
            directory / "first", replicas=len(NODES), machines=MACHINES, base_port=self._port
        )
        self.nodes, self._stacks = {}, {}
        self._gates = {node: threading.Event() for node in NODES}
        for gate in self._gates.values():
            gate.set()
        self._relays = {
            (a, b): Relay(self._port + b - 1, [self._gates[a], self._gates[b]])
            for a, b in permutations(NODES, 2)
        }

    def opener(self, node):
        urls = {self.file.urls[b]: each.url for (a, b), each in self._relays.items() if a == node}
        return partial(paxos.open_node, self.file, node, transport_for=partial(_Detour, urls))

    def start(self, *nodes):
        for node in nodes:
            self._stacks[node] = stack = ExitStack()
            self.nodes[node] = stack.enter_context(self._run(self.opener(node)))

    def stop(self, *nodes):
        for node in nodes:
            del self.nodes[node]
            self._stacks.pop(node).close()

    def leader(self):
        return wait_until(lambda: [n for n, each in self.nodes.items() if each.is_leader])[0]

    @contextmanager
    def paused(self, node):
        self._gates[node].clear()
        try:
            yield
        finally:
            self._gates[node].set()

    def back_up(self):
        result = run_cli("backup", str(self._directory / "backup"), "--config", str(self.file.path))
        assert result.exit_code == 0, result.output

    def restore(self):
        """Replace the cluster with its backup, at the same URLs."""
        self.stop(*NODES)
        source, target = str(self._directory / "backup"), self._directory / "restored"
        result = run_cli(
            "restore", source, str(target), "--replicas=3", f"--base-port={self._port}"
        )
        assert result.exit_code == 0, result.output
        self.file = cluster.load(target / "cluster.toml")
        self.start(*NODES)

    def close(self):
        self.stop(*self.nodes)
        for relay in self._relays.values():
            relay.close()

"""A directory, ports and nodes for one ``--help`` example.

Examples delete keys, revoke permissions and remove members, so no two share a cluster. The nodes
run in threads of the test's process, where one starts in a fraction of the time of a process.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from click.testing import CliRunner, Result

import paxos
from benchmarks.support.processes import wait_or_kill
from paxos.cli import main
from paxos.cli.options import CONFIG_ENV_VAR
from paxos.testing.processes import free_base_port
from tests.cli.help_examples import split_pipeline
from tests.waiting import HANG_GUARD_S, wait_until

EXAMPLE_PORTS = (7001, 7002, 7003, 7004, 7005, 7006, 7101, 7102, 2379)
ETCDCTL_OUTPUT = b'{"kvs": [{"key": "L2Zvbw==", "value": "YmFy"}], "count": 1}'


class Background:
    """A ``paxos`` process whose output goes to files."""

    def __init__(self, arguments: list[str], variables: dict[str, str], log: Path) -> None:
        self._stdout, self._stderr = log.with_suffix(".out"), log.with_suffix(".err")
        with self._stdout.open("wb") as stdout, self._stderr.open("wb") as stderr:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "paxos.cli", *arguments],
                env=os.environ | variables,
                stdin=subprocess.DEVNULL,
                stdout=stdout,
                stderr=stderr,
            )

    def stdout(self) -> str:
        return self._stdout.read_text()

    def output(self) -> str:
        return self.stdout() + self._stderr.read_text()

    def has_printed(self, text: str) -> bool:
        """Return whether ``text`` is on standard output. Fail if the process has exited."""
        assert self.process.poll() is None, self.output()
        return text in self.stdout()

    def stop(self) -> None:
        self.process.terminate()  # unlike SIGKILL, this lets a worker stop its own children
        wait_or_kill(self.process, HANG_GUARD_S)


class Sandbox:
    """Runs command lines in the working directory, with free ports for those of the examples.

    Attributes:
        variables: The environment variables of every command.
        nodes: The running nodes of the cluster in ``./cluster``.
        replacements: Text that ``run`` and ``start`` substitute in every line.
        extra_arguments: Text that the test appends to the example.
    """

    def __init__(self, cleanup: ExitStack) -> None:
        self.cleanup = cleanup
        self.variables: dict[str, str] = {}
        self.nodes: dict[int, paxos.blocking.BlockingNode] = {}
        self.replacements = {"0.0.0.0": "127.0.0.1"}
        self.extra_arguments = ""
        self._base_port = free_base_port(len(EXAMPLE_PORTS))
        self._process_count = 0

    def localize(self, text: str) -> str:
        """Replace the examples' addresses by those that belong to this test."""
        for old, new in self.replacements.items():
            text = text.replace(old, new)
        ports = {str(port): str(self._base_port + n) for n, port in enumerate(EXAMPLE_PORTS)}
        return re.sub(r"(?:(?<=:)|(?<=--base-port ))\d{4}\b", lambda m: ports.get(m[0], m[0]), text)

    def _commands(self, line: str) -> list[list[str]]:
        return split_pipeline(self.localize(line), self.localize("tcp://127.0.0.1:7001"))

    def run(self, line: str) -> Result:
        """Run a pipeline in this process, and require status 0 of each command."""
        stdin = b""
        for program, *arguments in self._commands(line):
            if program == "paxos":
                result = CliRunner().invoke(
                    main, arguments, stdin, self.variables, catch_exceptions=False
                )
                assert result.exit_code == 0, f"{line}\n{result.output}"
                stdin = result.stdout_bytes
            else:
                stdin = {"echo": arguments[0].encode(), "etcdctl": ETCDCTL_OUTPUT}[program]
        return result

    def start(self, line: str) -> Background:
        """Start a command in a process, which is stopped when the test ends."""
        ((_, *arguments),) = self._commands(line)
        self._process_count += 1
        background = Background(arguments, self.variables, Path(f"process-{self._process_count}"))
        self.cleanup.callback(background.stop)
        return background

    def init_cluster(self, replicas: int = 1, options: str = "") -> None:
        """Create ``./cluster``, and make it the default of every command."""
        self.run(f"paxos init cluster --replicas {replicas} --base-port 7001 {options}")
        self.variables[CONFIG_ENV_VAR] = str(Path("cluster/cluster.toml").resolve())

    def start_cluster(self, replicas: int = 1, options: str = "") -> None:
        """Create ``./cluster``, start its nodes and wait for a leader."""
        self.init_cluster(replicas, options)
        for node in range(1, replicas + 1):
            self.nodes[node] = self.start_node("cluster/cluster.toml", node)
        wait_until(lambda: any(node.is_leader for node in self.nodes.values()), "a leader")

    def start_node(self, config: str, node: int) -> paxos.blocking.BlockingNode:
        """Start a node, which is stopped when the test ends."""
        running = paxos.blocking.open_node(Path(config).resolve(), node)
        self.cleanup.callback(running.close)
        return running

    def stop_cluster(self) -> None:
        while self.nodes:
            self.nodes.popitem()[1].close()

"""A cluster of one embedded node with a secret, and the commands that an operator runs on it."""

import json
from contextlib import ExitStack, contextmanager

import structlog
import trio

import paxos
import transports
from tests.cli import replicas
from tests.security.peer_nodes import peer_urls
from tests.waiting import wait_until

OLD, NEW, OTHER = ("1" * 32, "2" * 32, "3" * 32)


class SecretCluster:
    def __init__(self, root):
        self.root, (self.url,) = root, peer_urls(count=1)
        self.secret = None

    @contextmanager
    def running(self, secret, data="data", **options):
        self.secret = secret
        with (
            structlog.testing.capture_logs() as logs,  # they would mix with a command's output
            paxos.blocking.open_node(data=self.root / data, url=self.url, secret=secret, **options),
        ):
            yield logs

    def run(self, *words, status=0, **variables):
        """Run a command with the node's secret, and return its output."""
        variables = {"PAXOS_PEERS": self.url, "PAXOS_SECRET": self.secret} | variables
        with ExitStack() as stack:
            stack.callback(transports.set_default_credentials, None)  # a command sets them
            result = replicas.paxos(*map(str, words), env=variables)
        assert result.exit_code == status, (result.output, result.exception)
        return result.output

    def json(self, *words):
        return [json.loads(line) for line in self.run(*words, "--json").splitlines()]

    def status(self):
        return self.json("status")[0]["nodes"][0]

    def admits(self, **tls):
        """Return whether a client with these options can read."""
        try:
            with paxos.blocking.open_client(self.url, **tls) as client:
                client.config.list()
        except paxos.ConnectionDenied:
            return False
        return True

    def restore_refusal(self, secret, **options):
        """Return why an empty node with that secret does not restore."""

        async def reason():
            with structlog.testing.capture_logs() as logs:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(start)
                    found = await trio.to_thread.run_sync(wait_until, lambda: find(logs), "refusal")
                    nursery.cancel_scope.cancel()
            return found

        def find(logs):
            return next((str(each) for each in list(logs) if "cannot restore" in str(each)), None)

        async def start():
            data = self.root / "refused"
            async with paxos.open_node(data=data, url=self.url, secret=secret, **options):
                raise AssertionError("the node has restored the archive")

        return trio.run(reason)

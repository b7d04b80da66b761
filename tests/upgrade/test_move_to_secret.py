"""A plaintext cluster of the latest release moves to a secret and rotates it, under load."""

import os
import sys

import pytest

import paxos
from benchmarks.support.processes import spawn
from tests.formation.deployment import ROOT, TIMEOUT_S, Deployment
from tests.golden import release
from tests.upgrade import writer_program

HOSTS = "abc"
OLD, NEW = "0c7e51d9a3b84f26" * 2, "b6f04a8e92d1c357" * 2


class Hosts(Deployment):
    """Nodes, and a client that is replaced without a gap."""

    writer = ""

    def start_node(self, name, code, **variables):
        variables |= {"PYTHONPATH": str(code), "PYTHONSAFEPATH": "1"}
        self.launch(name, ["serve"], self.environment(name) | variables)

    def roll(self, **variables):
        for name in HOSTS:
            self.stop(name)
            self.wait_for_writes()
            self.start_node(name, ROOT, **variables)
            self.until(lambda name=name: '"ready"' in self.log(name))
            self.wait_for_writes()

    def stop(self, name):
        self.processes[name].terminate()
        assert self.exit_status(name) == 0, self.logs()
        self.kill([name])

    def replace_writer(self, code, **variables):
        previous, self.writer = self.writer, f"writer{len(self.writer)}{self.writer}"
        variables |= {"PYTHONPATH": str(code), "PYTHONSAFEPATH": "1"}
        variables |= {"PAXOS_PEERS": self.listed(HOSTS)}
        command = [sys.executable, writer_program.__file__, self.writer]
        log = self.root / f"{self.writer}.log"
        self.processes[self.writer] = spawn(command, log, env=os.environ | variables)
        self.wait_for_writes()
        if previous:
            self.stop(previous)

    def acknowledged(self):
        texts = (path.read_text() for path in self.root.glob("writer*.log"))
        return {key for text in texts for key in text.split("\n")[:-1] if key.startswith("writer")}

    def wait_for_writes(self):
        wanted = self.log(self.writer).count("\n") + 10

        def has_written():
            assert self.processes[self.writer].poll() is None, self.log(self.writer)
            return self.log(self.writer).count("\n") >= wanted

        self.until(has_written)


@pytest.mark.slow
@pytest.mark.parametrize("scheme", ["tcp", "ws"])
def test_migration_and_rotation_fail_no_write(tmp_path, unpacked, request, scheme):
    hosts, old = Hosts(tmp_path, scheme), unpacked(release.LATEST)
    request.addfinalizer(lambda: hosts.kill(list(hosts.processes)))
    for name in HOSTS:
        hosts.start_node(name, old)
    hosts.healthy(HOSTS)
    hosts.replace_writer(old)

    hosts.roll(PAXOS_PLAINTEXT="1")
    hosts.roll(PAXOS_PLAINTEXT="1", PAXOS_SECRET=OLD)
    hosts.replace_writer(ROOT, PAXOS_SECRET=OLD)
    hosts.roll(PAXOS_SECRET=OLD)
    assert all("TLS" in hosts.status(name) for name in HOSTS)
    for secret in (f"{OLD},{NEW}", f"{NEW},{OLD}", NEW):
        hosts.replace_writer(ROOT, PAXOS_SECRET=secret)
        hosts.roll(PAXOS_SECRET=secret)
    hosts.stop(hosts.writer)

    urls = hosts.listed(HOSTS)
    with paxos.blocking.open_client(urls, secret=NEW, timeout=TIMEOUT_S) as client:
        assert {each.key for each in client.config.list("writer").entries} == hosts.acknowledged()
    with (
        paxos.blocking.open_client(urls, secret=OLD, timeout=5) as client,
        pytest.raises(paxos.RequestRefused, match="PAXOS_SECRET"),
    ):
        client.config.get("writer0/0")
    stored = b"".join(path.read_bytes() for path in tmp_path.rglob("*") if path.is_file())
    assert not any(each.encode() in stored for each in (OLD, NEW, "PRIVATE KEY"))

    hosts.stop("a")
    hosts.start_node("a", old)  # it must refuse, because it would serve plaintext
    assert hosts.exit_status("a") != 0
    assert "secret" in hosts.log("a")

"""Three services from a peer list go from the latest release to this tree and back, under load."""

from __future__ import annotations

import sys

import pytest

import paxos
from benchmarks.support.processes import spawn
from paxos import typed
from tests.formation.deployment import ROOT, TIMEOUT_S, Deployment
from tests.golden import release
from tests.upgrade import ledger_program

HOSTS = "abc"


class Services(Deployment):
    """Hosts that run ``ledger_program.py``."""

    def start_service(self, name, code):
        variables = self.environment(name) | {"PYTHONPATH": str(code), "PYTHONSAFEPATH": "1"}
        (receipts := self.root / f"{name}.receipts").touch()
        command = [sys.executable, ledger_program.__file__, receipts]
        self.processes[name] = spawn(command, self.root / f"{name}.log", append=True, env=variables)

    def stop_service(self, name):
        self.processes[name].terminate()
        assert self.exit_status(name) == 0, self.log(name)
        self.kill(name)

    def receipts(self, names):
        """Return the position and the entry of each write that these hosts have acknowledged."""
        texts = [(self.root / f"{name}.receipts").read_text() for name in names]
        lines = [line.split() for text in texts for line in text.split("\n")[:-1]]
        return [(int(position), entry) for position, entry in lines]

    def wait_for_writes(self):
        wanted = {name: len(self.receipts(name)) + 20 for name in self.processes}

        def have_written():
            for name in wanted:
                assert self.processes[name].poll() is None, self.log(name)
            return all(len(self.receipts(name)) >= count for name, count in wanted.items())

        self.until(have_written)

    def check_receipts(self):
        """Check that the leader has each acknowledged entry once, at its acknowledged position."""
        receipts = self.receipts(HOSTS)
        with paxos.blocking.open_client(self.listed(HOSTS).split(","), timeout=TIMEOUT_S) as client:
            entries = typed.BlockingClient(client, "ledger").read(ledger_program.Entries())
        assert set(receipts) - set(enumerate(entries)) == set()
        assert len(set(entries)) == len(entries)
        return len(receipts)


@pytest.fixture
def hosts(tmp_path):
    services = Services(tmp_path)
    services.variables = {"PAXOS_SNAPSHOT_ENTRIES": "200", "PAXOS_KEPT_ENTRIES": "50"}
    yield services
    services.kill(list(services.processes))


@pytest.mark.slow
@pytest.mark.parametrize("ending", [pytest.param("stopped", marks=pytest.mark.gate), "killed"])
def test_upgrade_from_the_latest_release_and_downgrade_keep_every_result_and_member(
    hosts, unpacked, ending
):
    old = unpacked(release.LATEST)
    for name in HOSTS:
        hosts.start_service(name, old)
    cluster_id, nodes = hosts.healthy(HOSTS)
    hosts.wait_for_writes()

    def switch(name, code):
        """Restart a service with other code, and let it lead."""
        (hosts.stop_service if ending == "stopped" else hosts.kill)(name)
        hosts.wait_for_writes()
        hosts.start_service(name, code)
        hosts.wait_for_writes()
        assert hosts.healthy(HOSTS) == (cluster_id, nodes)  # no node has replaced itself
        assert (hosts.status(name)["version"] == release.LATEST.version) == (code == old)
        if hosts.status(name)["role"] != "leader":
            hosts.transfer_leadership(nodes[name])
        hosts.wait_for_writes()
        print(f"{name} runs {code.name}: {hosts.check_receipts()} acknowledged writes, none lost")

    def compact_logs():
        """Wait for new snapshots, so that the other code starts from those that this code wrote."""
        slot = max(hosts.status(name)["applied_through"] for name in HOSTS)
        hosts.until(lambda: all(hosts.status(name)["compacted_through"] > slot for name in HOSTS))

    for code in (ROOT, old):
        compact_logs()
        for name in HOSTS:
            switch(name, code)
    assert "bad frame" not in "".join(map(hosts.log, HOSTS))

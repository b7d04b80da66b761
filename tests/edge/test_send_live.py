"""Sites send through SIGKILLs on both sides and a rolling upgrade of the user's state machine."""

from __future__ import annotations

import json
import random
import subprocess
import sys
from pathlib import Path

import pytest

import paxos
from paxos import typed
from tests.cli.replicas import Replicas
from tests.edge.live_shop import VERSION_VARIABLE, Report, is_rejected
from tests.waiting import HANG_GUARD_S, wait_until


class Sites:
    """Processes that each run some of the sites."""

    def __init__(self, replicas, directory, count, process_count):
        directory.mkdir()
        self.directory, self.numbers = directory, range(count)
        urls = ",".join(map(replicas.url, replicas.nodes))
        command = [sys.executable, "-m", "tests.edge.live_shop", urls, str(directory)]
        self._commands = [
            [*command, *map(str, self.numbers[first::process_count])]
            for first in range(process_count)
        ]
        self.processes = [subprocess.Popen(each) for each in self._commands]

    def restart(self, index):
        self.processes[index].kill()
        self.processes[index].wait()
        self.processes[index] = subprocess.Popen(self._commands[index])

    def ledger(self, site):
        path = self.directory / f"{site}.ledger"
        return [line.split() for line in path.read_text().splitlines()] if path.exists() else []

    def wait_for_sends(self, count):
        """Wait until every site has written about ``count`` more commands."""
        goals = {site: len(self.ledger(site)) + 2 * count for site in self.numbers}

        def is_reached():
            assert all(process.poll() is None for process in self.processes)
            return all(len(self.ledger(site)) >= goal for site, goal in goals.items())

        wait_until(is_reached, "every site sends")

    def stored_amounts(self, site):
        """Return what a site's edge has stored. Later numbers tell the fate of a killed send."""
        stored, in_doubt = [], []
        for word, amount, *number in self.ledger(site):
            if word == "try":
                in_doubt.append(int(amount))
                continue
            missing_count = int(number[0]) - 1 - len(stored)
            assert 0 <= missing_count < len(in_doubt), f"site {site} has lost or invented a command"
            stored += [tuple(in_doubt[:-1])] * missing_count + [(int(amount),)]
            in_doubt = []
        return stored


@pytest.mark.parametrize(
    ("site_count", "process_count", "rounds"),
    [
        pytest.param(4, 2, 1, marks=pytest.mark.slow, id="4 sites"),
        pytest.param(50, 5, 3, marks=[pytest.mark.nightly, pytest.mark.alone], id="50 sites"),
    ],
)
def test_cluster_has_exactly_what_the_sites_acknowledged(
    tmp_path, monkeypatch, site_count, process_count, rounds
):
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[2]))
    machine = ("--machine", "shop=tests.edge.live_shop:machine")
    replicas = Replicas(tmp_path / "cluster", "tcp", 3, "segments", *machine)
    replicas.start(*replicas.nodes)
    sites = Sites(replicas, tmp_path / "sites", site_count, process_count)

    def disturb(*nodes):
        replicas.kill(*nodes)
        sites.restart(random.randrange(process_count))
        sites.wait_for_sends(3)
        replicas.start(*nodes)
        sites.wait_for_sends(3)

    try:
        sites.wait_for_sends(3)
        for _ in range(rounds):
            disturb(replicas.leader())
            disturb(*replicas.nodes)
        monkeypatch.setenv(VERSION_VARIABLE, "2")
        for node in replicas.nodes:
            disturb(node)
        for _ in range(rounds - 1):
            disturb(replicas.leader())
        (sites.directory / "stop").touch()
        assert [each.wait(2 * HANG_GUARD_S) for each in sites.processes] == [0] * process_count
        replicas.wait_equal()
        with paxos.blocking.open_client(replicas.config) as client:
            reports = [typed.BlockingClient(client, "shop").read(Report(n)) for n in sites.numbers]
    finally:
        replicas.close()
        for process in sites.processes:
            process.kill()
            process.wait()

    for site, (total, applied) in enumerate(reports):
        rejections = json.loads((sites.directory / f"{site}.done").read_text())
        assert all(reason == f"{amount} is not a price" for amount, reason in rejections)
        processed = {*applied, *(amount for amount, _ in rejections)}
        stored = sites.stored_amounts(site)
        sent = list(
            dict.fromkeys(each for choices in stored for each in choices if each in processed)
        )
        assert len(sent) == len(stored)
        assert applied == [each for each in sent if not is_rejected(each)]
        assert [amount for amount, _ in rejections] == [each for each in sent if is_rejected(each)]
        assert total == sum(applied)
    print(f"{sum(len(applied) for _, applied in reports)} sales of {site_count} sites")

"""Three replicas of ``observed_shop`` under uvicorn serve writes and slow reports."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import httpx
import pytest

from paxos.testing.processes import free_base_port
from tests.waiting import HANG_GUARD_S, wait_until

HERE = Path(__file__).parent
IMPORTS, IMPORTED_EACH = 10, 1000
ROUNDS_MIN = 6


class Services:
    def __init__(self, stack, directory):
        self.port = free_base_port(6)
        urls = [f"tcp://127.0.0.1:{self.port + 3 + n}" for n in range(3)]
        paths = os.pathsep.join(map(str, [HERE, HERE.parents[1] / "examples/shop"]))
        self.environment = {**os.environ, "PAXOS_PEERS": ",".join(urls), "PYTHONPATH": paths}
        self.logs = [directory / f"{n}.log" for n in range(3)]
        self.processes = []
        for n, url in enumerate(urls):
            process = subprocess.Popen(
                [sys.executable, "-m", "uvicorn", "observed_shop:app", f"--port={self.port + n}"],
                env={**self.environment, "PAXOS_URL": url, "PAXOS_DATA": str(directory / str(n))},
                stdout=subprocess.DEVNULL,
                stderr=stack.enter_context(self.logs[n].open("w")),
            )
            self.processes.append(stack.enter_context(process))
            stack.callback(process.kill)
        # The server closes an idle connection, perhaps just as the client uses it again.
        self.http = stack.enter_context(
            httpx.Client(timeout=HANG_GUARD_S, trust_env=False, headers={"connection": "close"})
        )

    def request(self, n, method, path, **parameters):
        url = f"http://127.0.0.1:{self.port + n % 3}{path}"
        return self.http.request(method, url, params=parameters)

    def call(self, n, method, path, **parameters):
        response = self.request(n, method, path, **parameters)
        assert response.status_code == 200, response.text
        return response.json()

    def are_idle(self):
        for process, log in zip(self.processes, self.logs, strict=True):
            assert process.poll() is None, log.read_text()
        with suppress(httpx.ConnectError):
            return all(self.call(n, "GET", "/telemetry")["running"] == 0 for n in range(3))
        return False

    def run(self, *arguments):
        command = [sys.executable, "-m", "paxos.cli", *arguments]
        return subprocess.run(
            command, env=self.environment, capture_output=True, text=True, check=False
        )


def buy(services, n):
    assert services.call(n, "POST", "/orders", email="ann@example.com", sku="tea")["cents"] == 950


def import_nothing(services, n):
    assert services.call(n, "POST", "/imports", count=0) == '<p><a href="/imports">0</a></p>'


def read_reports(services, n):
    count, cents = services.call(n, "GET", "/reports/Revenue")
    assert cents == 950 * count
    assert services.call(n, "GET", "/reports/Checksum")[0] >= count
    assert services.call(n, "GET", "/reports/Export")[1] == 600


def abandon_report(services, n):
    response = services.request(n, "GET", "/reports/Revenue", seconds=0.08)
    assert response.status_code in (200, 503), response.text


@pytest.mark.parametrize(
    "seconds",
    [
        pytest.param(5, id="short", marks=[pytest.mark.slow, pytest.mark.gate]),
        pytest.param(600, id="long", marks=[pytest.mark.nightly, pytest.mark.alone]),
    ],
)
def test_instrumented_replicas_neither_hang_nor_stop_nor_diverge(tmp_path, seconds):
    def repeat(deadline, action):
        rounds = 0
        while rounds < ROUNDS_MIN or time.monotonic() < deadline:
            action(services, rounds)
            rounds += 1
        return rounds

    def agree_on(count):
        read = partial(services.call, method="GET", path="/reports/Checksum")
        expected = read(0)
        assert expected[0] == count
        return all(read(n, level="local") == expected for n in range(3))

    with ExitStack() as stack:
        services = Services(stack, tmp_path)
        wait_until(services.are_idle)
        services.call(0, "POST", "/stock/tea", count=10**9)
        for n in range(IMPORTS):
            services.call(n, "POST", "/imports", count=IMPORTED_EACH)
        actions = [buy, import_nothing, read_reports, abandon_report]
        with ThreadPoolExecutor(len(actions)) as pool:
            rounds = list(pool.map(partial(repeat, time.monotonic() + seconds), actions))
        print({action.__name__: count for action, count in zip(actions, rounds, strict=True)})

        wait_until(lambda: agree_on(IMPORTS * IMPORTED_EACH + rounds[0]))
        wait_until(services.are_idle)
        for n in range(3):
            telemetry = services.call(n, "GET", "/telemetry")
            assert {"import", "request"} <= set(telemetry["spans"])
            assert 0 < telemetry["event_bytes_max"] < 100_000
        status = services.run("status", "--check")
        assert status.returncode == 0, status.stdout + status.stderr
        advice = " ".join(services.run("doctor").stdout.split())
        assert [
            name for name in ("Checksum", "Revenue", "Export") if f"class {name}(" in advice
        ] == ["Export"]

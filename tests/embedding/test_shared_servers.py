"""Real web servers whose workers share a replica, through kills, reloads and recycling."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import count
from pathlib import Path

import httpx
import pytest

import paxos
from paxos.testing.processes import free_base_port
from tests.waiting import HANG_GUARD_S, wait_until

HERE = Path(__file__).parent
RECYCLED_AFTER = 300  # requests
SERVERS = {
    "uvicorn": "uvicorn shared_service:asgi --port={port} --no-access-log"
    f" --limit-max-requests={RECYCLED_AFTER} --timeout-worker-healthcheck=60",
    "gunicorn": "gunicorn shared_service:wsgi() --bind=127.0.0.1:{port} --threads=2"
    f" --max-requests={RECYCLED_AFTER} --timeout=120",
}
SERVERS["preload"] = SERVERS["gunicorn"] + " --preload"


class Deployment:
    def __init__(self, stack, directory, server, replicas, workers):
        self.directory = directory
        self.port = free_base_port(2 * replicas)
        self.urls = [f"tcp://127.0.0.1:{self.port + replicas + n}" for n in range(replicas)]
        self.acknowledged = {}
        self.servers = []
        self.release(1)
        for n, url in enumerate(self.urls):
            words = SERVERS[server].format(port=self.port + n).split()
            paths = filter(None, [str(HERE), str(directory), os.environ.get("PYTHONPATH")])
            process = subprocess.Popen(
                [sys.executable, "-m", *words, f"--workers={workers}"],
                cwd=directory,
                env={
                    **os.environ,
                    "HOME": str(directory / f"home-{n}"),  # of gunicorn's control socket
                    "PYTHONPATH": os.pathsep.join(paths),
                    "PAXOS_PEERS": ",".join(self.urls),
                    "PAXOS_URL": url,
                    "PAXOS_DATA": str(directory / str(n)),
                },
                stdout=subprocess.DEVNULL,
                stderr=stack.enter_context((directory / f"{n}.log").open("w")),
                start_new_session=True,
            )
            self.servers.append(stack.enter_context(process))
            stack.callback(self._kill, process)
        self.http = stack.enter_context(
            httpx.Client(timeout=HANG_GUARD_S, trust_env=False, headers={"connection": "close"})
        )

    @staticmethod
    def _kill(process):
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)

    def release(self, version):
        # The size differs, because Python compares only that and the second of the last change.
        (temporary := self.directory / "release.tmp").write_text(
            f"VERSION = {version}" + "\n" * version
        )
        temporary.rename(self.directory / "release.py")

    def logs(self):
        return "\n".join(path.read_text() for path in sorted(self.directory.glob("*.log")))

    def wait(self, condition):
        def check():
            assert all(server.poll() is None for server in self.servers), self.logs()
            return condition()

        return wait_until(check, self.logs)

    def call(self, n, method, path):
        """Retry until a worker answers, as a client with an idempotency key does."""

        def attempt():
            url = f"http://127.0.0.1:{self.port + n % len(self.servers)}{path}"
            with suppress(httpx.TransportError):
                response = self.http.request(method, url)
                assert response.status_code in (200, 503), self.logs()
                return response.status_code == 200 and [response.json()]
            return None

        return self.wait(attempt)[0]

    def write_until(self, done, name):
        for n in count():
            if done.is_set():
                return
            key = f"{name}-{n}"
            self.acknowledged[key] = position = self.call(n, "POST", f"/entries/{key}")
            if n % 10 == 0:
                assert self.call(n + 1, "POST", f"/entries/{key}") == position
                assert self.call(n, "GET", "/health")["is_running"]

    def host(self, n):
        def read():
            with suppress(FileNotFoundError, ValueError):
                return int((self.directory / str(n) / "lock").read_text())
            return None

        return self.wait(read)

    def versions(self):
        with paxos.blocking.open_client(self.urls) as client, suppress(paxos.PaxosError):
            statuses = client.status().values()
            return {each.get("machines", {}).get("ledger", {}).get("version") for each in statuses}
        return set()


@pytest.mark.parametrize("server", SERVERS)
@pytest.mark.parametrize(
    ("replicas", "workers"),
    [
        pytest.param(1, 2, id="small", marks=pytest.mark.slow),
        pytest.param(3, 4, id="large", marks=[pytest.mark.nightly, pytest.mark.alone]),
    ],
)
def test_keyed_writes_take_effect_once(tmp_path, server, replicas, workers):
    def wait_for_writes(more):
        total = len(service.acknowledged) + more
        service.wait(lambda: len(service.acknowledged) >= total or any(w.done() for w in writers))

    done = threading.Event()
    with ExitStack() as stack:
        service = Deployment(stack, tmp_path, server, replicas, workers)
        pool = stack.enter_context(ThreadPoolExecutor(4))
        stack.callback(done.set)
        writers = [pool.submit(service.write_until, done, name) for name in "abcd"]
        wait_for_writes(50)
        for n, process in enumerate(service.servers):
            if server == "preload":  # the master hosts, so kill a worker instead
                assert service.host(n) == process.pid
                os.kill(service.call(n, "GET", "/health")["pid"], signal.SIGKILL)
            else:
                os.kill(killed := service.host(n), signal.SIGKILL)
                service.wait(lambda n=n, killed=killed: service.host(n) != killed)
            wait_for_writes(50)
        service.release(2)
        for process in service.servers:
            process.send_signal(signal.SIGHUP)
            wait_for_writes(50)
        if server != "preload":  # which reloads no code
            service.wait(lambda: service.versions() == {2})
        for _ in range(replicas * workers):  # until every worker has been recycled
            wait_for_writes(RECYCLED_AFTER)
        done.set()
        for writer in writers:
            writer.result()

        entries = service.call(0, "GET", "/entries")
        positions = {key: n for n, key in enumerate(entries)}
        assert len(entries) == len(positions)
        assert positions == service.acknowledged
        print(f"{len(entries)} writes")
        for process in service.servers:
            process.terminate()
        for process in service.servers:
            process.wait(HANG_GUARD_S)
        assert "node failed" not in service.logs()

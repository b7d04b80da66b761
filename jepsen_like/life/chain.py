"""The chain's processes and files, and the operator's shell.

Hosts embed a replica, with mutual TLS, ACLs and an archive. Every third host shares its replica
between two processes. One ``paxos worker`` runs the tasks. Of the three sites, the hub is a relay
for the kiosk, and the ship has a small disk. Everything listens on loopback.
"""

from __future__ import annotations

import json
import shutil
import signal
import time
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

from jepsen_like.life.builds import Build
from jepsen_like.life.ports import PortBlock
from jepsen_like.life.processes import Library, Process
from jepsen_like.life.programs.scaling import SMALL_DISK_VARIABLE
from jepsen_like.outcome import Violation
from paxos.net.peer_identity import WILDCARD_ID, Role
from paxos.security.authority import Authority

SITES = {"hub": "hub", "kiosk": "hub/kiosk", "ship": "ship"}
"""Each site's path in the configuration store."""

CLUSTER = "cluster"
WORKER = "worker"

RETENTION_S = 120
CERTIFICATE_VALIDITY_S = 900
POLL_INTERVAL_S = 0.3

_ROLES = {"admin": Role.ADMINISTRATOR, "any": Role.NODE}
_LOG_TAIL_CHARS = 1000


class Output(NamedTuple):
    """The outcome of a ``paxos`` command."""

    status: int | None
    stdout: str
    stderr: str


class Chain:
    """What is deployed where. A changed attribute applies to the processes that start afterward.

    Attributes:
        directory: Has the data directories, the archives and the logs.
        library: The installed library.
        latest_library: The library under test. It differs from ``library`` before the upgrade.
        timeout_s: How long anything may take before it counts as stuck.
        build: The application's code.
        hosts: The peer list, oldest first.
        archive: The archive's directory.
        restore_point: The value of ``PAXOS_RESTORE``, or "".
        tuning: The hosts' tuning variables.
        upstreams: The peer list of each site, as of its installation.
        offline_sites: The sites whose link is down.
        processes: The running processes of each host, site and the worker.
    """

    def __init__(
        self, directory: Path, library: Library, latest_library: Library, timeout_s: float
    ) -> None:
        for name in "logs", "data", "ready":
            (directory / name).mkdir(parents=True)
        self._numbers = count(1)
        self._ports = PortBlock()
        self._authority = Authority(directory / "ca", WILDCARD_ID)
        self._renewed_at = 0.0
        self.directory = directory
        self.library = library
        self.latest_library = latest_library
        self.timeout_s = timeout_s
        self.build = Build()
        self.hosts = [self.new_name("host") for _ in range(3)]
        self.archive = directory / "data" / "archive"
        self.restore_point = ""
        self.tuning = {"PAXOS_HEARTBEAT_INTERVAL_S": "250ms", "PAXOS_ELECTION_TIMEOUT_S": "1"}
        self.upstreams: dict[str, str] = {}
        self.offline_sites: set[str] = set()
        self.processes: dict[str, list[Process]] = {}

    def bootstrap(self) -> None:
        """Create the CA and the cluster, enforce ACLs, and start the worker and the sites."""
        self.run("cert", "init", "--shared", self.directory / "ca", identity=None)
        self.renew_certificates()
        self.start_hosts(*self.hosts)
        for name in "admin", "node any":
            self.run("access", "grant", name, "administer")
        self.run("access", "grant", WORKER, "read,write,claim,submit")
        for site, path in SITES.items():
            self.run("access", "grant", site, "read,write", path)
            self.run("access", "grant", site, "read,write", "--machine", "shop")
        self.run("access", "revoke", "everyone")
        self.restart_worker()
        for site in SITES:
            self.reboot_site(site)

    def close(self) -> None:
        """Kill every process."""
        try:
            self.kill(*self.processes)
        finally:
            self._ports.close()

    # --- names and files --------------------------------------------------------------------------

    @property
    def is_upgraded(self) -> bool:
        """Whether the library under test is installed."""
        return self.library is self.latest_library

    @property
    def online_sites(self) -> list[str]:
        """The sites whose link is up."""
        return [site for site in SITES if site not in self.offline_sites]

    @property
    def peers(self) -> str:
        """The value of ``PAXOS_PEERS``."""
        return ",".join(map(self.url, self.hosts))

    @property
    def archive_setting(self) -> str:
        """The value of ``PAXOS_ARCHIVE``."""
        return f"{self.archive}?retention={RETENTION_S}s"

    def new_name(self, prefix: str) -> str:
        """Return a name that was never used, such as ``host-4``."""
        return f"{prefix}-{next(self._numbers)}"

    def url(self, name: str) -> str:
        """Return the URL of a host or a site."""
        return f"{'tls' if name.startswith('host') else 'tcp'}://127.0.0.1:{self._ports.port(name)}"

    def data(self, name: str) -> Path:
        """Return the data directory of a host or a site."""
        return self.directory / "data" / name

    def log(self, name: str) -> Path:
        """Return the path of a log."""
        return self.directory / "logs" / f"{name}.log"

    def records(self, name: str) -> list[list[str]]:
        """Return the words of each complete line in the log ``mails`` or ``locks``."""
        text = self.log(name).read_text(encoding="utf-8") if self.log(name).exists() else ""
        return [line.split() for line in text.split("\n")[:-1]]

    # --- certificates -----------------------------------------------------------------------------

    def certificate(self, name: str) -> str:
        """Return the path of a certificate bundle."""
        return str(self._authority.path(_ROLES.get(name, Role.CLIENT), name))

    def issue_certificate(self, name: str, validity_s: float) -> None:
        """Create or replace a bundle. ``paxos cert`` cannot, because its minimum is a day."""
        self._authority.issue(_ROLES.get(name, Role.CLIENT), name, validity_s / 86_400)

    def renew_certificates(self) -> None:
        """Replace the certificates of all running processes."""
        self._renewed_at = time.monotonic()
        for name in *_ROLES, *SITES, WORKER:
            self.issue_certificate(name, CERTIFICATE_VALIDITY_S)

    # --- commands ---------------------------------------------------------------------------------

    def attempt(self, *words: object, identity: str | None = "admin", **variables: str) -> Output:
        """Run a ``paxos`` command, with the peer list and the certificate of any identity."""
        arguments = list(map(str, words))
        files = self.directory / "stdout", self.directory / "stderr"
        variables = self._variables(identity) | variables
        process = self.library.start(["paxos.cli", *arguments], variables, files)
        status = process.poll(2 * self.timeout_s)
        process.poll(None, signal.SIGKILL)
        output = Output(status, *(file.read_text(encoding="utf-8") for file in files))
        for file in files:
            file.unlink()
        with self.log("operator").open("a", encoding="utf-8") as log:
            log.write(f"{time.strftime('%T')} $ paxos {' '.join(arguments)}  # status {status}\n")
            log.write(f"{output.stderr}{output.stdout[:_LOG_TAIL_CHARS].rstrip()}\n")
        return output

    def run(self, *words: object, identity: str | None = "admin", **variables: str) -> str:
        """Run a command that must succeed, and return its standard output."""
        output = self.attempt(*words, identity=identity, **variables)
        if output.status != 0:
            command = " ".join(map(str, words))
            raise Violation("a documented step failed", f"paxos {command}: {output.stderr}")
        return output.stdout

    def status(self) -> Any:
        """Return the document of ``paxos status --json``."""
        return json.loads(self.run("status", "--json"))

    def node_id(self, host: str) -> int:
        """Return the node ID of a host."""
        return int(next(n["node"] for n in self.status()["nodes"] if n["url"] == self.url(host)))

    def check(self, place: str = CLUSTER) -> str:
        """Run ``paxos status --check`` for the cluster or a site. Return why it fails, or ""."""
        words = "status", "--check", "--json", "--timeout", "3"
        if place == CLUSTER:
            output = self.attempt(*words)
        else:
            output = self.attempt(*words, "--endpoints", self.url(place), identity=None)
        return "" if output.status == 0 else output.stderr.strip() or f"status {output.status}"

    def queue(self, site: str, *options: str) -> Any:
        """Run ``paxos edge queue --json`` at a site, and return its document."""
        words = "edge", "queue", "--json", "--endpoints", self.url(site), *options
        return json.loads(self.run(*words, identity=None) or "{}")

    # --- waiting ----------------------------------------------------------------------------------

    def supervise(self) -> None:
        """Pause between two polls, renew certificates in time, and fail if a process has exited."""
        time.sleep(POLL_INTERVAL_S)
        if time.monotonic() > self._renewed_at + CERTIFICATE_VALIDITY_S / 2:
            self.renew_certificates()
        for name, processes in self.processes.items():
            for process in processes:
                if (status := process.poll()) is not None:
                    tail = self.log(name).read_text(encoding="utf-8")[-_LOG_TAIL_CHARS:]
                    raise Violation("a process exited", f"{name}, with status {status}: {tail}")

    def wait(self, violation: str, find_problem: Callable[[], object], extra_s: float = 0) -> None:
        """Wait until ``find_problem`` returns nothing, or raise a violation with its result."""
        deadline = time.monotonic() + self.timeout_s + extra_s
        while problem := find_problem():
            if time.monotonic() > deadline:
                raise Violation(violation, str(problem))
            self.supervise()

    def wait_until_healthy(self, place: str = CLUSTER) -> None:
        """Wait until the check of the cluster or of a site passes."""
        self.wait(f"the check of the {place} keeps failing", lambda: self.check(place))

    # --- processes --------------------------------------------------------------------------------

    def start_hosts(self, *hosts: str) -> None:
        """Start the service on these hosts, and wait until it serves."""
        for host in hosts:
            self.launch_host(host)
        self.wait_until_ready(*hosts)

    def launch_host(self, host: str) -> None:
        """Start those of a host's processes that are not running."""
        number = int(host.partition("-")[2])
        variables = self._variables("any") | (self.tuning if self.is_upgraded else {})
        variables |= {
            "PAXOS_DATA": str(self.data(host)),
            "PAXOS_URL": self.url(host),
            "PAXOS_ARCHIVE": self.archive_setting,
            "PAXOS_TLS_REVOKED": str(self._authority.revoked),
        }
        if self.restore_point:
            variables["PAXOS_RESTORE"] = self.restore_point
        is_shared = self.is_upgraded and self.hosts.index(host) % 3 == 0
        arguments = ["jepsen_like.life.programs.service", *["--shared"] * is_shared]
        for _ in range(1 + is_shared - len(self.processes.get(host, ()))):
            self._start(host, arguments, variables, number)

    def wait_until_ready(self, *hosts: str) -> None:
        """Wait until ``open_node`` has returned in every process of these hosts."""

        def is_ready(host: str) -> bool:
            return all(self._ready_file(each).exists() for each in self.processes[host])

        self.wait("a host does not start", lambda: [host for host in hosts if not is_ready(host)])

    def restart_hosts(self, *hosts: str) -> None:
        """Restart one host at a time, each once the cluster's check passes."""
        for host in hosts:
            self.stop(host)
            self.start_hosts(host)
            self.wait_until_healthy()

    def restart_worker(self) -> None:
        """Kill any running worker, and start one."""
        self.kill(WORKER)
        arguments = ["paxos.cli", "worker", "shop", "--concurrency", "4", "--lease", "5s"]
        self._start(WORKER, arguments, self._variables(WORKER))

    def reboot_site(self, site: str) -> None:
        """Kill any running edge of a site, and start one."""
        self.kill(site)
        arguments = ["paxos.cli", "edge", "--upstream", self.upstreams.setdefault(site, self.peers)]
        arguments += ["--data", str(self.data(site)), "--listen", self.url(site)]
        arguments += ["--scope", f"{SITES[site]}/"]
        variables = self._variables(None) | {"PAXOS_TLS_CERT": self.certificate(site)}
        if site == "hub":
            arguments += ["--relay-listen", self.url("relay")]
        if site == "ship":
            variables[SMALL_DISK_VARIABLE] = str(self.data(site))
        if site in self.offline_sites:
            arguments += ["--via", self.url("dead link")]
        elif site == "kiosk":
            arguments += ["--via", self.url("relay")]
        self._start(site, arguments, variables)

    def stop(self, *names: str, how: signal.Signals = signal.SIGTERM) -> None:
        """Signal the processes of these hosts or sites, and wait until they have exited."""
        stopping = [(name, each) for name in names for each in self.processes.get(name, ())]
        for _, process in stopping:
            process.poll(0, how)
        for name, process in stopping:
            if process.poll(self.timeout_s) is None:
                raise Violation("a process does not stop", f"{name} ignores {how.name}")
            self._ready_file(process).unlink(missing_ok=True)
        for name in names:
            self.processes.pop(name, None)

    def kill(self, *names: str) -> None:
        """Stop processes with SIGKILL."""
        self.stop(*names, how=signal.SIGKILL)

    def wipe(self, *names: str) -> None:
        """Kill hosts or sites, and delete their data."""
        self.kill(*names)
        for name in names:
            shutil.rmtree(self.data(name))

    def _ready_file(self, process: Process) -> Path:
        return self.directory / "ready" / str(process.pid)

    def _start(
        self, name: str, arguments: list[str], variables: dict[str, str], host: int = 0
    ) -> None:
        process = self.library.start(arguments, variables, (self.log(name), self.log(name)), host)
        self.processes.setdefault(name, []).append(process)

    def _variables(self, identity: str | None) -> dict[str, str]:
        variables = {
            "SHOP_CODE": str(self.build.install(self.directory / "builds")),
            "SHOP_MAILS": str(self.log("mails")),
            "SHOP_LOCKS": str(self.log("locks")),
            "SHOP_READY": str(self.directory / "ready"),
        }
        if identity is not None:
            variables |= {"PAXOS_PEERS": self.peers, "PAXOS_TLS_CERT": self.certificate(identity)}
        return variables

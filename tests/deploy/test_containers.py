"""The commands and variables of the deployment files, in network namespaces with late DNS."""

import json
import os
import re
import secrets
import shlex
import shutil
import subprocess
import sys
import time

import pytest
import yaml

from benchmarks.support.processes import kill, spawn
from jepsen_like.live import namespaces
from paxos.cli.exits import Exit
from paxos.formation.member_rules import UNLISTED_PROBATION_S
from tests.cli.launcher import directory_with_paxos
from tests.cli.replicas import END_TIMEOUT_S, paxos
from tests.docs.pages import ROOT
from tests.security.external_ca import issue
from tests.waiting import wait_until

DEPLOY = ROOT / "examples" / "deploy"
WAIT_S = 90

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        bool(namespaces.unsupported_reason()), reason=namespaces.unsupported_reason()
    ),
]

# ``ip netns exec`` gives the process its own mounts. No name is ever looked up on the network.
ENTER = 'mount --bind "$1/hosts" /etc/hosts; mount --bind "$1/nsswitch" /etc/nsswitch.conf; shift'
PROBE = """
import sys, urllib.request
print(urllib.request.urlopen(f"http://127.0.0.1:9101/{sys.argv[1]}", timeout=5).status)
"""


class Containers:
    """Processes that each have a host name, a network namespace and a volume."""

    def __init__(self, network, directory):
        self._network, self._directory = network, directory
        self._running, self._places, self._variables = {}, {}, {}
        (directory / "bin").mkdir()
        self._path = f"{directory_with_paxos(directory / 'bin')}:{os.environ['PATH']}"
        (directory / "nsswitch").write_text("hosts: files\n")
        (directory / "secret").write_text(secrets.token_hex(32))
        self.publish()

    def publish(self, *hosts):
        """Make exactly these host names resolve."""
        lines = [f"{self._network.listen_address(self._places[h])[0]} {h}\n" for h in hosts]
        (self._directory / "hosts").write_text("127.0.0.1 localhost\n" + "".join(lines))

    def start(self, host, place, command, variables):
        self._places[host] = place
        if "PAXOS_SECRET_FILE" in variables:
            variables = variables | {"PAXOS_SECRET_FILE": str(self._directory / "secret")}
        self._variables[host] = {
            name: re.sub("^/tls/", f"{self._directory}/ca/tls/", value)
            for name, value in (variables | {"PAXOS_DATA": str(self._directory / host)}).items()
        }
        self._running[host] = spawn(
            log=self._directory / f"{host}.log", append=True, **self._in(host, command)
        )

    def stop(self, host, *, wipe=False):
        process = self._running.pop(host)
        process.terminate()
        assert process.wait(END_TIMEOUT_S) == 0, self.log(host)
        if wipe:
            shutil.rmtree(self._directory / host)

    def exit_status(self, host):
        return self._running[host].wait(WAIT_S)

    def run(self, host, *command, **variables):
        options = self._in(host, command, **variables)
        return subprocess.run(
            **options, capture_output=True, text=True, timeout=WAIT_S, check=False
        )

    def _in(self, host, command, **variables):
        enter = ["sh", "-ec", f'{ENTER}; exec "$@"', "sh", self._directory]
        environment = os.environ | {"PATH": self._path} | self._variables[host] | variables
        return {
            "args": [*self._network.prefix(self._places[host]), *enter, *command],
            "env": {name: value for name, value in environment.items() if value is not None},
        }

    def passes(self, host, probe):
        return self.run(host, sys.executable, "-c", PROBE, probe).stdout == "200\n"

    def wait_ready(self, *hosts):
        for host in hosts:
            wait_until(lambda host=host: self.passes(host, "readyz"), f"{host} is ready")

    def bootstrap(self, host):
        done = self.run(host, "paxos", "bootstrap")
        assert done.stdout.startswith("formed cluster"), done.stderr

    def log(self, host):
        return (self._directory / f"{host}.log").read_text()

    def voters(self, host):
        lines = self.run(host, "paxos", "member", "list").stdout.splitlines()
        return sorted(line.split()[2] for line in lines if line.split()[1] == "voter")

    def close(self):
        kill(*self._running.values())


@pytest.fixture
def containers(tmp_path):
    with namespaces.open_namespaces(range(1, 7)) as network:
        made = Containers(network, tmp_path)
        try:
            yield made
        finally:
            made.close()


def pod(number, tls=""):
    """Return the command and the variables of a pod, with the comments after ``tls`` enabled."""
    text = (DEPLOY / "kubernetes.yaml").read_text()
    if tls:
        (block,) = re.findall(rf"# Mutual TLS with {tls}[^:]*:\n(?: +# - .*\n)+", text)
        text = text.replace(block, block.replace("# - ", "- "))
    *_, replicas = yaml.safe_load_all(text)
    (container,) = replicas["spec"]["template"]["spec"]["containers"]
    values = {each["name"]: each["value"] for each in container["env"] if "value" in each}
    name = f"paxos-{number}"
    return container["command"], {k: v.replace("$(POD)", name) for k, v in values.items()}


def test_pods_bootstrap_despite_late_dns_scale_up_and_replace_a_lost_volume(containers, tmp_path):
    assert paxos("cert", "init", "--shared", str(tmp_path / "ca")).exit_code == 0
    hosts = [f"paxos-{number}.paxos" for number in range(5)]
    urls = [f"tcp://{host}:7001" for host in hosts]
    for number in range(3):
        containers.start(hosts[number], number + 1, *pod(number, "one bundle"))
    wait_until(lambda: "waiting" in containers.log(hosts[0]), "the pod says that it waits")
    assert containers.passes(hosts[0], "healthz")
    assert not containers.passes(hosts[0], "readyz")
    containers.publish(*hosts[:3])
    containers.bootstrap(hosts[0])
    containers.wait_ready(*hosts[:3])
    assert containers.run(hosts[0], "paxos", "config", "put", "key", "1").returncode == 0

    for number in (3, 4):
        containers.start(hosts[number], number + 1, *pod(number, "one bundle"))
    wait_until(lambda: "waiting" in containers.log(hosts[4]), "the pod says that it waits")
    containers.publish(*hosts)
    containers.wait_ready(*hosts)
    assert containers.voters(hosts[0]) == urls[:3]
    time.sleep(UNLISTED_PROBATION_S)  # the peer list does not name the new pods
    wait_until(lambda: "promote to voter" in "".join(map(containers.log, hosts[3:])), "they vote")
    assert containers.voters(hosts[0]) == urls

    containers.stop(hosts[1], wipe=True)
    containers.start(hosts[1], 6, *pod(1, "one bundle"))  # a new pod has a new address
    containers.publish(*hosts)
    containers.wait_ready(*hosts)
    assert containers.voters(hosts[1]) == urls
    assert containers.run(hosts[1], "paxos", "config", "get", "key").stdout == "1\n"


def image(**variables):
    text = (DEPLOY / "Dockerfile").read_text()
    defaults = dict(re.findall(r"(PAXOS_\w+)=(\S+)", text))
    return json.loads(re.findall(r"(?m)^CMD (.+)", text)[0]), defaults | variables


def test_containers_of_the_compose_file_need_a_bootstrap_also_after_losing_volumes(containers):
    services = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]

    def start_empty():
        for place, (host, service) in enumerate(services.items(), 1):
            containers.start(host, place, *image(**service["environment"]))
        containers.publish(*services)
        wait_until(lambda: reasons().count("every peer is empty") == 3, "all replicas wait")
        assert containers.passes("node-1", "healthz")
        assert not containers.passes("node-1", "readyz")

    def reasons():
        return containers.run("node-1", "paxos", "status").stderr

    start_empty()
    containers.bootstrap("node-2")
    containers.wait_ready(*services)
    put = containers.run("node-1", "paxos", "config", "put", "key", "1")
    assert put.stdout == "put key (revision 1)\n"
    for host in services:
        containers.stop(host, wipe=True)
    start_empty()


def test_image_does_not_serve_without_a_secret(containers):
    containers.start("node-1", 1, *image(PAXOS_URL="tcp://node-1:7001"))
    assert containers.exit_status("node-1") == Exit.USAGE
    assert "PAXOS_SECRET" in containers.log("node-1")


def unit(*, has_certificate):
    (line,) = re.findall(r"(?m)^ExecStart=(.+)", (DEPLOY / "paxos.service").read_text())
    # Without the flag, the replica uses the container's volume, and not this machine's /var/lib.
    line = line.replace("/opt/paxos/bin/", "").replace(" --data /var/lib/paxos", "")
    text = (DEPLOY / "paxos.env").read_text()
    if has_certificate:
        text = text.replace("# PAXOS_TLS_CERT=/etc/paxos", "PAXOS_TLS_CERT=/tls")
    return shlex.split(line), dict(re.findall(r"(?m)^(\w+)=(.*)", text))


SECURE = {
    "cert-manager": lambda: pod(0, "cert-manager"),
    "docker": lambda: image(PAXOS_URL="tcp://node-1:7001", PAXOS_TLS_CERT="/tls/node-any.pem"),
    "systemd": lambda: unit(has_certificate=True),
    "kubernetes with the secret": lambda: pod(0),
    "systemd with the secret": lambda: unit(has_certificate=False),
}


@pytest.mark.parametrize("deployment", SECURE.values(), ids=SECURE)
def test_replica_refuses_a_client_without_credentials(containers, tmp_path, deployment):
    assert paxos("cert", "init", "--shared", str(tmp_path / "ca")).exit_code == 0
    root = issue("cluster issuer", ca=True)
    (tmp_path / "ca/tls/ca.crt").write_bytes(root.pem)
    shutil.copy(
        issue("*.paxos", root).write(tmp_path / "ca/tls/tls.crt"), tmp_path / "ca/tls/tls.key"
    )
    command, variables = deployment()
    url = variables["PAXOS_URL"]
    host = url.removeprefix("tcp://").removesuffix(":7001")
    containers.start(host, 1, command, variables | {"PAXOS_PEERS": url})
    containers.publish(host)
    containers.bootstrap(host)
    containers.wait_ready(host)
    put = ("paxos", "config", "put", "key", "1")
    assert containers.run(host, *put).returncode == 0
    without = {name: None for name in variables if name.startswith(("PAXOS_TLS", "PAXOS_SECRET"))}
    plain = containers.run(host, *put, "--endpoints", url, "--timeout", "1", **without)
    assert plain.returncode == Exit.UNREACHABLE
    assert "requires TLS" in plain.stderr

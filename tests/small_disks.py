"""Scenarios for ``paxos`` processes on small file systems, which need a mount namespace.

A test calls ``run_scenario``, which runs this module as a program in such a namespace.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

import paxos
from paxos.testing.processes import free_base_port
from tests.golden import release
from tests.waiting import HANG_GUARD_S, wait_until

MIB = 2**20
HISTORY_BYTES = 30 * MIB


def disk_for(keys, size):
    """Return what the manual asks for a node: two snapshots with a full history, and the log."""
    return 2 * (keys * size + HISTORY_BYTES) + 50 * MIB


def run_with_disk(disk, size, *command):
    """Run a command in a mount namespace in which ``disk`` is a file system of this size."""
    script = f'mount -t tmpfs -o size={size} tmpfs "$0" && exec "$@"'

    def run(*arguments):
        return subprocess.run(
            ["unshare", "-rm", "sh", "-c", script, disk, *map(str, arguments)],
            cwd=Path(__file__).parents[1],
            capture_output=True,
            text=True,
            check=False,
        )

    disk.mkdir()
    if not shutil.which("unshare") or run("true").returncode:
        pytest.skip("this system gives us no mount namespace")
    ended = run(*command)
    assert ended.returncode == 0, ended.stderr[-5000:]
    print(ended.stdout)


def run_scenario(scenario, directory, disk_bytes, **arguments):
    """Run a function of this module, with a file system of this size at ``directory/disk``."""
    program = (sys.executable, "-m", __name__, scenario.__name__, directory, json.dumps(arguments))
    run_with_disk(directory / "disk", disk_bytes, *program)


def new_url():
    return f"tcp://127.0.0.1:{free_base_port(1)}"


def open_client(url, timeout=HANG_GUARD_S):
    return paxos.blocking.open_client(url, timeout=timeout)


@contextmanager
def running(log, *arguments, code=None):
    """Run ``paxos``, from the unpacked release ``code`` if there is one, and kill it at the end."""
    environment = None if code is None else release.environment(Path(code))
    with log.open("ab") as file:
        command = release.command(*map(str, arguments))
        with subprocess.Popen(command, stdout=file, stderr=file, env=environment) as process:
            try:
                yield
            except BaseException:
                print(f"{log.name}:\n{log.read_text()[-1500:]}", file=sys.stderr)
                raise
            finally:
                process.kill()


def node(directory, data, url, peers=(), code=None):
    arguments = ("--data", directory / data, "--url", url, "--peers", ",".join(peers or [url]))
    return running(directory / f"{Path(data).name}.log", "serve", *arguments, code=code)


def edge(directory, data, upstream, url, *options, code=None):
    arguments = ("--data", directory / data, "--upstream", upstream, "--listen", url, *options)
    log = directory / f"{Path(data).name}.log"
    return running(log, "edge", "--scope", "site/", "--rate", "1GiB", *arguments, code=code)


def write(client, keys, size, count):
    """Overwrite ``keys`` keys in turn, and return their last values."""
    values = {}
    for number in range(count):
        key, value = f"site/{number % keys}", os.urandom(size)
        wait_until(lambda: try_put(client, key, value), "the outbox has space")  # noqa: B023
        values[key] = value
    return values


def try_put(client, key, value):
    try:
        return client.config.put(key, value)
    except paxos.CommandFailed as error:
        assert "wait for the cluster already" in str(error)
        return None


def wait_for_values(client, values):
    def has_values():
        found = {key: client.config.get(key, level="local") for key in values}
        return all(each and each.value == values[key] for key, each in found.items())

    wait_until(has_values, "the last values arrive")


def is_full(url):
    output = subprocess.run(
        release.command("status", "--json", "--endpoints", url), capture_output=True, check=False
    ).stdout
    return any(each.get("disk_full") for each in json.loads(output or "{}").get("nodes", ()))


# --- edges --------------------------------------------------------------------------------------


def edge_outlasts_its_history(directory, writer, size, count, keys=1):
    """An edge relays to another, restarts, and uploads after an outage."""
    cloud_url, url, relay_url, far_url = (new_url() for _ in range(4))
    with ExitStack() as stack:
        cloud, site, far = map(stack.enter_context, map(open_client, (cloud_url, url, far_url)))
        relay = (directory, "disk/relay", cloud_url, url, "--relay-listen", relay_url)
        with node(directory, "cloud", cloud_url), edge(*relay):
            site.config.get("site/0")
            stack.enter_context(edge(directory, "far", cloud_url, far_url, "--via", relay_url))
            values = write({"cloud": cloud, "site": site}[writer], keys, size, count)
            for client in (cloud, site, far):
                wait_for_values(client, values)
        with edge(*relay):
            wait_for_values(site, values)
            for _ in range(min(count, 30 * MIB // size)):  # most are refused, but still logged
                if try_put(site, "site/0", value := os.urandom(size)):
                    values["site/0"] = value
            with node(directory, "cloud", cloud_url):
                wait_for_values(cloud, values)


def edge_recovers_from_a_release(directory, code, size):
    """A release fills the disk, this tree resumes, and the release opens the directory again."""
    cloud_url, url = new_url(), new_url()
    site_edge = (directory, "disk/edge", cloud_url, url)
    with node(directory, "cloud", cloud_url), open_client(cloud_url) as cloud:
        with edge(*site_edge, code=code), open_client(url) as site:
            site.config.get("site/0")
            while not is_full(url):
                values = write(cloud, 1, size, 4 * MIB // size)
        with edge(*site_edge), open_client(url) as site:
            wait_for_values(site, values)
            wait_for_values(cloud, values := write(site, 1, size, 40 * MIB // size))
        with edge(*site_edge, code=code), open_client(url) as site:
            wait_for_values(site, values)


# --- replicas -----------------------------------------------------------------------------------


def node_outlasts_its_snapshots(directory, keys, size, count):
    url = new_url()
    for _ in range(2):
        with node(directory, "disk/node", url), open_client(url) as client:
            wait_for_values(client, write(client, keys, size, count))
            assert client.config.delete("site/0")


def node_downloads_beside_its_snapshots(directory, keys, size):
    """A node with two snapshots falls behind, and then downloads a third."""
    urls = [new_url() for _ in range(3)]
    small = (directory, "disk/3", urls[2], urls)
    with ExitStack() as stack:
        for number in (1, 2):
            stack.enter_context(node(directory, str(number), urls[number - 1], urls))
        client = stack.enter_context(open_client(urls[0]))
        with node(*small), open_client(urls[2]) as reader:
            wait_for_values(reader, write(client, keys, size, keys + 60 * MIB // size))
        values = write(client, keys, size, 60 * MIB // size)
        with node(*small), open_client(urls[2]) as reader:
            wait_for_values(reader, values)
    assert "snapshot_fetched" in (directory / "3.log").read_text()


def node_recovers_from_a_release(directory, code, keys, size, count):
    """A release fills the disk, this tree resumes, and the release opens the directory again."""
    urls = [new_url() for _ in range(count)]
    disks = [directory / "disk" / str(number) for number in range(count)]

    @contextmanager
    def cluster(code=None, timeout=HANG_GUARD_S):
        with ExitStack() as stack:
            for disk, url in zip(disks, urls, strict=True):
                stack.enter_context(node(directory, disk / disk.name, url, urls, code))
            yield stack.enter_context(open_client(urls, timeout))

    for disk in disks:
        disk.mkdir()
        subprocess.run(["mount", "-t", "tmpfs", "tmpfs", disk], check=True)
    with cluster(code) as client:
        write(client, keys, size, keys + HISTORY_BYTES // size)
        for _ in range(2):
            write(client, keys, size, 1)
            for url in urls:
                client.take_snapshot(url)
    for disk in disks:
        option = f"remount,size={disk_for(keys, size) + 16 * MIB}"  # a start takes another segment
        subprocess.run(["mount", "-o", option, disk], check=True)
    with cluster(code, timeout=3) as client:
        while not is_full(",".join(urls)):
            with suppress(paxos.RequestRefused, paxos.OutcomeUnknown):
                write(client, keys, size, keys)
    with cluster() as client:
        values = write(client, keys, size, disk_for(keys, size) // size)
    with cluster(code) as client:
        assert {key: client.config.get(key).value for key in values} == values


if __name__ == "__main__":
    globals()[sys.argv[1]](Path(sys.argv[2]), **json.loads(sys.argv[3]))

"""Debian's etcdctl against a gateway and three replicas."""

from __future__ import annotations

import json
import signal
import subprocess
from contextlib import AbstractContextManager

import pytest

from tests.cli.replicas import json_lines, replicas
from tests.gateway.programs import TIMEOUT_S, environment, gateway, read_line, require, running

pytestmark = pytest.mark.slow


class Etcdctl:
    def __init__(self, address: str) -> None:
        self.address = address
        self._program = [
            "etcdctl",
            f"--endpoints={address}",
            f"--dial-timeout={TIMEOUT_S}s",
            f"--command-timeout={TIMEOUT_S}s",
        ]

    def run(self, *arguments: str | bytes, stdin: bytes = b"") -> subprocess.CompletedProcess:
        return subprocess.run(
            [*self._program, *arguments],
            input=stdin,
            env=environment(),
            capture_output=True,
            timeout=2 * TIMEOUT_S,
            check=False,
        )

    def __call__(self, *arguments: str | bytes, stdin: bytes = b"") -> list[str]:
        """Run a command that must succeed, and return its non-empty lines."""
        ended = self.run(*arguments, stdin=stdin)
        assert ended.returncode == 0, ended.stderr
        return [line for line in ended.stdout.decode().splitlines() if line]

    def json(self, *arguments: str) -> dict:
        return json.loads("".join(self(*arguments, "-w", "json")))

    def error(self, *arguments: str) -> str:
        ended = self.run(*arguments)
        assert ended.returncode != 0, ended.stdout
        return ended.stderr.decode()

    def start(self, *arguments: str) -> AbstractContextManager[subprocess.Popen]:
        return running([*self._program, *arguments])

    def put(self, *arguments: str) -> int:
        """Write a key, and return the revision."""
        return self.json("put", *arguments)["header"]["revision"]

    def grant(self, ttl_s: int) -> str:
        """Grant a lease, and return its hexadecimal ID."""
        return self("lease", "grant", str(ttl_s))[0].split()[1]

    def watch_from_now(self, prefix: str) -> AbstractContextManager[subprocess.Popen]:
        revision = self.json("get", prefix)["header"]["revision"]
        return self.start("watch", "--prefix", prefix, f"--rev={revision + 1}")


def lines(process: subprocess.Popen, count: int) -> list[str]:
    return [read_line(process) for _ in range(count)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    require("etcdctl")
    with replicas(tmp_path_factory.mktemp("etcdctl") / "cluster") as cluster:
        cluster.keep_leader_stable()
        cluster.start(*cluster.nodes)
        yield cluster


@pytest.fixture(scope="module")
def etcdctl(cluster):
    with gateway(cluster.config) as address:
        yield Etcdctl(address)


def test_put_get_and_del_work_on_keys_and_prefixes(etcdctl):
    assert etcdctl("put", "/fruit/b", "banana") == ["OK"]
    assert etcdctl("put", "/fruit/a", "apple") == ["OK"]
    assert etcdctl("put", "/fruit/b", "berry", "--prev-kv") == ["OK", "/fruit/b", "banana"]
    assert etcdctl("get", "/fruit/a") == ["/fruit/a", "apple"]
    assert etcdctl("get", "fruit/a") == []
    everything = ("get", "/fruit/", "--prefix")
    assert etcdctl(*everything, "--print-value-only") == ["apple", "berry"]
    assert etcdctl(*everything, "--keys-only", "--sort-by=CREATE") == ["/fruit/b", "/fruit/a"]
    page = etcdctl.json(*everything, "--limit=1")
    assert (len(page["kvs"]), page["count"], page["more"]) == (1, 2, True)
    assert etcdctl("del", "/fruit/", "--prefix") == ["2"]
    assert etcdctl(*everything) == []


def test_binary_key_and_value_are_returned_unchanged(etcdctl):
    etcdctl("put", b"\xff\x01//", stdin=b"\x00\xfe")
    assert etcdctl.run("get", b"\xff", "--prefix").stdout == b"\xff\x01//\n\x00\xfe\n"


def test_txn_runs_the_branch_that_its_comparison_selects(etcdctl):
    script = b'create("once") = "0"\n\nput once first\n\nget once\n\n'
    assert etcdctl("txn", stdin=script) == ["SUCCESS", "OK"]
    assert etcdctl("txn", stdin=script) == ["FAILURE", "once", "first"]


def test_old_revision_is_readable_until_it_is_compacted(etcdctl):
    old, new = etcdctl.put("history", "old"), etcdctl.put("history", "new")
    assert etcdctl("get", "history", f"--rev={old}") == ["history", "old"]
    assert etcdctl("compact", str(new)) == [f"compacted revision {new}"]
    assert "has been compacted" in etcdctl.error("get", "history", f"--rev={old}")
    assert "has been compacted" in etcdctl.error("watch", "history", f"--rev={old}")
    assert "future revision" in etcdctl.error("get", "history", f"--rev={new + 1000}")


def test_member_list_status_and_health_describe_the_gateway(etcdctl):
    (member,) = etcdctl.json("member", "list")["members"]
    assert member["clientURLs"] == [f"http://{etcdctl.address}"]
    (endpoint,) = etcdctl.json("endpoint", "status")
    assert endpoint["Status"]["version"].startswith("3.")
    assert endpoint["Status"]["leader"] == member["ID"]
    assert b"is healthy" in etcdctl.run("endpoint", "health").stderr


def test_watch_prints_past_and_new_events(etcdctl):
    first = etcdctl.put("watched/a", "1")
    with etcdctl.start("watch", "--prefix", "watched/", f"--rev={first}") as watch:
        assert lines(watch, 3) == ["PUT", "watched/a", "1"]
        etcdctl.put("unwatched", "2")
        etcdctl("del", "watched/a")
        assert lines(watch, 3) == ["DELETE", "watched/a", ""]


def test_lease_is_listed_kept_alive_and_revoked_with_its_keys(etcdctl):
    lease = etcdctl.grant(600)
    etcdctl.put("leased", "1", f"--lease={lease}")
    assert lease in etcdctl("lease", "list")
    assert etcdctl("lease", "timetolive", lease, "--keys")[0].endswith("attached keys([leased])")
    with etcdctl.start("lease", "keep-alive", lease) as keep_alive:
        assert read_line(keep_alive) == f"lease {lease} keepalived with TTL(600)"
        assert etcdctl("lease", "revoke", lease) == [f"lease {lease} revoked"]
    assert etcdctl("get", "leased") == []
    assert "lease not found" in etcdctl.error("lease", "keep-alive", "--once", lease)


def test_lock_passes_to_the_waiter_only_after_its_release(etcdctl):
    with etcdctl.start("lock", "mutex") as holder:
        held = read_line(holder)
        read_only = ("get", "mutex/", "--prefix", "--keys-only")
        command = ("etcdctl", f"--endpoints={etcdctl.address}", *read_only)
        with (
            etcdctl.watch_from_now("mutex/") as queue,
            etcdctl.start("lock", "mutex", "--", *command) as waiter,
        ):
            _, waiting = lines(queue, 2)
            assert set(etcdctl(*read_only)) == {held, waiting}
            holder.send_signal(signal.SIGINT)
            # The waiter's command lists the lock's keys: the holder's key is gone by then.
            assert waiter.communicate(timeout=TIMEOUT_S)[0].decode().split() == [waiting]
    assert etcdctl(*read_only) == []


def test_elect_observer_sees_the_successor_after_the_leader_resigns(etcdctl):
    with etcdctl.start("elect", "office", "ann") as ann:
        assert lines(ann, 2)[1] == "ann"
        with (
            etcdctl.start("elect", "--listen", "office") as observer,
            etcdctl.watch_from_now("office/") as candidates,
            etcdctl.start("elect", "office", "bob") as bob,
        ):
            assert lines(candidates, 3)[2] == "bob"
            assert lines(observer, 2)[1] == "ann"
            ann.send_signal(signal.SIGINT)
            assert lines(bob, 2)[1] == lines(observer, 2)[1] == "bob"


@pytest.mark.parametrize("key", ["shared/key", "/shared/key"])
def test_etcdctl_and_paxos_config_see_the_same_key_at_the_same_revision(etcdctl, cluster, key):
    created = etcdctl.put(key, "from etcdctl")
    (item,) = json_lines(cluster("config", "get", key, "--json"))
    assert (item["value"], item["revision"]) == ("from etcdctl", created)

    (written,) = json_lines(cluster("config", "put", key, "from paxos", "--json"))
    (kv,) = etcdctl.json("get", key)["kvs"]
    assert (kv["create_revision"], kv["mod_revision"]) == (created, written["revision"])
    assert etcdctl("get", key) == [key, "from paxos"]


def test_lease_survives_an_outage_longer_than_its_ttl_and_expires_later(etcdctl, cluster):
    ttl_s = 6
    lease = etcdctl.grant(ttl_s)
    with etcdctl.start("lease", "keep-alive", lease) as keep_alive:
        read_line(keep_alive)
        etcdctl.put("survivor", "alive", f"--lease={lease}")
    cluster.kill(*cluster.nodes)
    # etcdctl retries a read until its timeout, which makes the outage outlast the TTL.
    assert "deadline exceeded" in etcdctl.error(
        "get", "survivor", f"--command-timeout={ttl_s + 1}s"
    )
    cluster.start(*cluster.nodes)

    recovered = etcdctl.put("unrelated", "write")  # a write expires any lease that is due
    assert etcdctl("get", "survivor", f"--rev={recovered}") == ["survivor", "alive"]
    with etcdctl.start("watch", "survivor", f"--rev={recovered}") as watch:
        assert lines(watch, 2) == ["DELETE", "survivor"]

"""An operator's mistakes, with real processes: nothing is lost, and the printed advice works."""

from __future__ import annotations

import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

import paxos
from paxos.formation.messages import decode_home
from tests.formation.deployment import NEVER_S, TIMEOUT_S, Deployment, http_get

pytestmark = pytest.mark.slow

INITIAL_IDS = {"a": 1, "b": 2, "c": 3}
EXAMPLES = Path(__file__).parents[2] / "examples"


def start_with_a_key(hosts: Deployment, names: str = "abc") -> str:
    hosts.start(names, peers=names)
    cluster, _ = hosts.healthy(names)
    put(hosts, names[0], "kept")
    # A write needs only a quorum, and some tests recover from a single directory.
    hosts.until(lambda: have_applied_the_same_slots(hosts, names))
    return cluster


def have_applied_the_same_slots(hosts: Deployment, names: str) -> bool:
    statuses = [hosts.status(name) for name in names]
    slots = {None if isinstance(each, str) else each["applied_through"] for each in statuses}
    return len(slots) == 1 and None not in slots


def put(hosts: Deployment, name: str, value: str) -> None:
    with paxos.blocking.open_client(hosts.urls[name], timeout=TIMEOUT_S) as client:
        client.config.put("key", value)


def get(hosts: Deployment, name: str) -> str:
    with paxos.blocking.open_client(hosts.urls[name], timeout=TIMEOUT_S) as client:
        return client.config.get("key").value


def run_advised_command(hosts: Deployment, name: str) -> str:
    hosts.waits(name, "belongs at")
    command = re.search(r"run `paxos (member update [^`]+)`", str(hosts.status(name)))
    assert command
    return hosts.run(name, *shlex.split(command[1]))


def test_volumes_mounted_over_waiting_nodes_keep_their_logs(hosts: Deployment) -> None:
    cluster, root = start_with_a_key(hosts), hosts.root
    hosts.kill("abc")
    for name in "abc":
        (root / name).rename(root / f"{name}.volume")
    hosts.start("ab")
    hosts.waits("ab", hosts.urls["c"])
    for name in "ab":
        (root / name).rename(root / f"{name}.hidden")
        (root / f"{name}.volume").rename(root / name)
    hosts.start("c")
    assert hosts.healthy("abc") == (cluster, INITIAL_IDS | {"c": 4})
    assert get(hosts, "a") == "kept"


def test_volume_mounted_over_a_running_node_stops_it_and_stays_unchanged(hosts: Deployment) -> None:
    cluster, root = start_with_a_key(hosts, "a"), hosts.root
    hosts.kill("a")
    volume = (root / "a").rename(root / "volume")
    before = {p.relative_to(volume): p.read_bytes() for p in volume.rglob("*") if p.is_file()}
    assert start_with_a_key(hosts, "a") != cluster
    with hosts.paused("a"):
        (root / "a").rename(root / "hidden")
        volume = volume.rename(root / "a")
    assert hosts.exit_status("a") == 1
    assert "mounted over" in hosts.log("a")
    after = {p.relative_to(volume): p.read_bytes() for p in volume.rglob("*") if p.is_file()}
    assert after == before


def test_staging_copies_never_join_the_original_cluster(hosts: Deployment) -> None:
    cluster, root = start_with_a_key(hosts), hosts.root
    hosts.kill("abc")
    for original, copy in zip("abc", "def", strict=True):
        shutil.copytree(root / original, root / copy)
    shutil.rmtree(root / "f" / "node-3")
    hosts.start("def", "--cluster", cluster, peers="def")
    hosts.waits("de", "belongs at", "paxos member update", "paxos recover")
    hosts.start("abc")
    hosts.waits("de", "is a copy of node")
    for name in "abc":
        hosts.kill(name)
        hosts.start(name)
        assert hosts.healthy("abc") == (cluster, INITIAL_IDS)
    hosts.peers = "def"
    hosts.run("d", "config", "put", "key", "staging", "--timeout", "1", status=4)
    assert "is a copy" in hosts.run(
        "d", "member", "update", "1", "--url", hosts.urls["d"], status=1
    )
    assert get(hosts, "a") == "kept"

    hosts.kill("def")
    copy = (root / "d").rename(root / "copy")
    hosts.wipe("ef")
    words = ("--from", copy, "--url", hosts.urls["d"], "--yes-lose-data", cluster)
    hosts.run("d", "recover", root / "d", *words)
    hosts.start("def")
    assert get(hosts, "d") == "kept"
    put(hosts, "d", "staging")
    assert get(hosts, "a") == "kept"


def test_clone_with_the_url_of_its_original_does_not_open_its_log(hosts: Deployment) -> None:
    before = start_with_a_key(hosts), INITIAL_IDS
    with hosts.paused("c"):
        shutil.copytree(hosts.root / "c", hosts.root / "c2")
    hosts.start(["c2"], "--listen", hosts.urls["f"])
    hosts.waits("f", "is a copy of node 3")
    hosts.kill(["c", "c2"])
    hosts.start(["c2"], "--listen", hosts.urls["f"])
    hosts.waits("f", "is a copy of node 3")
    hosts.start("c")
    assert hosts.healthy("abc") == before


def test_original_that_was_taken_for_a_copy_opens_after_the_advice(hosts: Deployment) -> None:
    before = start_with_a_key(hosts, "a"), {"a": 1}
    hosts.kill("a")
    shutil.copytree(hosts.root / "a", hosts.root / "a2")
    hosts.start(["a2"], peers="")
    hosts.healthy("a")
    hosts.start("a", "--listen", hosts.urls["f"], peers="")
    hosts.waits("f", "delete node-1/home")
    hosts.kill(["a", "a2"])
    (hosts.root / "a" / "node-1" / "home").unlink()
    hosts.start("a", peers="")
    assert hosts.healthy("a") == before


def test_test_runs_that_inherit_the_peer_list_do_not_join(hosts: Deployment) -> None:
    hosts.timers["rules.UNLISTED_DELAY_S"] = NEVER_S
    before = start_with_a_key(hosts), INITIAL_IDS
    for name in "def":
        hosts.start(name)
        hosts.waits(name, "no peer list names this node", "peers=()")
        hosts.kill(name)
    assert hosts.healthy("abc") == before


def test_listed_nodes_that_appear_briefly_do_not_vote(hosts: Deployment) -> None:
    hosts.timers["member_rules.PROBATION_S"] = NEVER_S
    start_with_a_key(hosts)
    for name in "def":
        hosts.start(name, peers=f"abc{name}")
        hosts.until(lambda name=name: '"event":"ready"' in hosts.log(name))
        hosts.kill(name)
    assert hosts.voter_count("a") == 3
    assert "paxos member remove 4" in hosts.run("a", "status", "--check")
    hosts.kill("c")
    put(hosts, "a", "still writable")


def test_logs_that_were_absent_at_one_start_are_reopened(hosts: Deployment) -> None:
    cluster, root = start_with_a_key(hosts), hosts.root
    hosts.kill("abc")
    logs = {root / "a" / "node-1": root / "1", root / "b" / "node-2": root / "2"}
    for log, elsewhere in logs.items():
        log.rename(elsewhere)
    hosts.start("abc")
    hosts.waits("ab", "no quorum", "runs without the log")
    for log, elsewhere in logs.items():
        elsewhere.rename(log)
    hosts.waits("ab", "Restart this node once they are complete")
    hosts.kill("ab")
    hosts.start("ab")
    assert hosts.healthy("abc") == (cluster, INITIAL_IDS)
    assert get(hosts, "a") == "kept"


def test_cluster_moves_to_new_addresses_by_the_printed_command(hosts: Deployment) -> None:
    cluster, root = start_with_a_key(hosts), hosts.root
    hosts.wipe("a")  # so that not every node is a founder
    hosts.start("a")
    hosts.healthy("abc")
    hosts.kill("abc")
    for old, new in zip("abc", "def", strict=True):
        (root / old).rename(root / new)
    hosts.peers = "def"
    hosts.start("def")
    hosts.waits("def", "belongs at")
    assert "paxos member update" in hosts.run("d", "status", status=4)
    hosts.until(lambda: "paxos member update 4" in hosts.log("d"))
    for name in "def":
        assert "may run at" in run_advised_command(hosts, name)
    assert hosts.healthy("def") == (cluster, {"d": 4, "e": 2, "f": 3})
    assert get(hosts, "d") == "kept"

    hosts.wipe("e")
    hosts.start("e")
    assert hosts.healthy("def")[1]["e"] == 5
    hosts.kill("def")
    hosts.start("def")
    hosts.healthy("def")
    assert "kept" in hosts.run("a", "config", "get", "key", "--config", root / "f" / "cluster.toml")


def test_swapped_directories_wait_until_the_swap_is_confirmed(hosts: Deployment) -> None:
    cluster, root = start_with_a_key(hosts), hosts.root
    hosts.kill("ab")
    (root / "a").rename(root / "swap")
    (root / "b").rename(root / "a")
    (root / "swap").rename(root / "b")
    hosts.start("ab")
    hosts.until(lambda: "its directory is at" in hosts.run("c", "status"))
    for name in "ab":
        run_advised_command(hosts, name)
    assert hosts.healthy("abc") == (cluster, {"a": 2, "b": 1, "c": 3})
    assert get(hosts, "c") == "kept"


def test_node_moves_after_the_cluster_has_been_given_its_url(hosts: Deployment) -> None:
    cluster = start_with_a_key(hosts)
    hosts.kill("a")
    (hosts.root / "a").rename(hosts.root / "d")
    hosts.run("b", "member", "update", "1", "--url", hosts.urls["d"])
    hosts.start("d", peers="bcd")
    assert hosts.healthy("bcd") == (cluster, {"b": 2, "c": 3, "d": 1})


def test_wrong_url_of_a_running_node_fails_the_checks_until_it_is_undone(hosts: Deployment) -> None:
    cluster = start_with_a_key(hosts)
    hosts.run(
        "a", "member", "update", "3", "--url", hosts.urls["d"], "--endpoints", hosts.urls["a"]
    )
    hosts.until(lambda: "undo the change" in hosts.log("c"))
    hosts.run("a", "doctor", status=1)
    advice = re.search(
        r"`paxos (member update [^`]+)`", hosts.run("a", "status", "--check", status=1)
    )
    assert advice
    hosts.kill("b")
    hosts.run("a", *shlex.split(advice[1]))
    hosts.start("b")
    assert hosts.healthy("abc") == (cluster, INITIAL_IDS)
    hosts.until(lambda: not hosts.status("c")["formation"]["conflict"])


def test_recovery_accepts_a_copy_of_a_running_node(hosts: Deployment) -> None:
    cluster, root = start_with_a_key(hosts), hosts.root
    with hosts.paused("a"):
        copy = shutil.copytree(root / "a", root / "copy")
    words = ("--url", hosts.urls["d"], "--yes-lose-data", cluster)
    assert "still running" in hosts.run(
        "d", "recover", root / "d", "--from", root / "a", *words, status=1
    )
    assert "PAXOS_CLUSTER=" in hosts.run("d", "recover", root / "d", "--from", copy, *words)
    hosts.start("d", peers="d")
    assert get(hosts, "d") == "kept"


def test_restored_node_waits_while_a_peer_has_another_cluster(hosts: Deployment) -> None:
    old, backup = start_with_a_key(hosts, "a"), hosts.root / "backup"
    hosts.run("a", "backup", backup, "--endpoints", hosts.urls["a"])
    for name in "bc":
        words = ("--url", hosts.urls[name], "--like", hosts.root / "a" / "cluster.toml")
        hosts.run(name, "restore", backup, hosts.root / name, *words)
    hosts.start("b", peers="")  # a look at the restored data must not disable the check
    assert get(hosts, "b") == "kept"
    hosts.kill("b")
    hosts.start("bc")
    hosts.waits("bc", "split brain", f"{hosts.urls['a']} is in cluster {old}")
    hosts.kill("abc")
    hosts.start("bc")
    hosts.waits("bc", "split brain")
    hosts.wipe("ac")
    hosts.start("ac")
    hosts.until(lambda: len(hosts.members("b")) == 3)
    assert get(hosts, "b") == "kept"
    home = decode_home((hosts.root / "b" / "node-1" / "home").read_text())
    assert not home.is_restored  # so a restart is not checked


def test_single_node_moves_without_a_command(hosts: Deployment) -> None:
    cluster = start_with_a_key(hosts, "a")
    hosts.kill("a")
    (hosts.root / "a").rename(hosts.root / "b")
    hosts.start("b", peers="")
    assert hosts.healthy("b") == (cluster, {"b": 1})
    assert get(hosts, "b") == "kept"


def test_listed_peers_in_other_clusters_fail_every_check(hosts: Deployment) -> None:
    for name in "abc":
        hosts.start(name, peers="")
    cluster, _ = hosts.healthy("a")
    put(hosts, "a", "kept")
    hosts.healthy("b"), hosts.healthy("c")
    hosts.kill("abc")
    port = hosts.port + 6
    hosts.start("a", "--http", f"127.0.0.1:{port}")
    hosts.start("bc")
    hosts.until(lambda: all("a peer is in conflict" in hosts.log(name) for name in "abc"))
    hosts.until(lambda: http_get(port, "/readyz")[0] == 503)
    for host in "ad":  # with a node's directory, and with only the peer list
        assert "on empty directories" in hosts.run(host, "status", "--check", status=1)
        assert "on empty directories" in hosts.run(host, "doctor", "--json", status=1)
    hosts.wipe("bc")
    hosts.start("bc")
    assert hosts.healthy("abc")[0] == cluster
    hosts.until(lambda: "another cluster" not in hosts.run("a", "status"))
    assert http_get(port, "/readyz")[0] == 200
    assert f"PAXOS_CLUSTER={cluster}" in hosts.run("a", "doctor", "--json", status=None)

    hosts.wipe("a")  # the founder still has the list with which it first started
    hosts.start("a", peers="")
    hosts.waits("a", f"members of cluster {cluster}", "add their URLs")
    hosts.kill("a")
    hosts.start("a")
    assert hosts.healthy("abc")[0] == cluster
    assert get(hosts, "a") == "kept"


def test_node_that_has_used_tls_keeps_it_without_the_option(hosts: Deployment) -> None:
    start_with_a_key(hosts, "a")
    hosts.run("a", "cert", "init", "--shared", hosts.root / "ca")
    bundle = str(hosts.root / "ca" / "tls" / "node-any.pem")
    for options in (["--tls-cert", bundle], []):
        hosts.kill("a")
        hosts.start("a", *options, peers="")
        hosts.until(lambda: '"listen":"tls://' in hosts.log("a"))
    assert isinstance(hosts.status("a"), str)

    hosts.start("b", "--tls-cert", bundle, peers="bc")
    hosts.until(lambda: "no log yet" in hosts.log("b"))
    hosts.kill("b")
    hosts.start("b", peers="bc")
    assert hosts.exit_status("b") == 2
    assert "never falls back to plaintext" in hosts.log("b")


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_node_under_uvicorn_says_why_it_waits_and_stops_on_a_signal(
    hosts: Deployment, number: signal.Signals
) -> None:
    pytest.importorskip("uvicorn", reason="uvicorn is in `test`, not installed")
    words = ["-m", "uvicorn", "web_replica:app", "--app-dir", str(EXAMPLES), "--port", "0"]
    with (hosts.root / "a.log").open("w") as log:
        process = subprocess.Popen(
            [sys.executable, *words], env=hosts.environment("a"), stdout=log, stderr=log
        )
    try:
        hosts.until(lambda: f"{hosts.urls['c']}: cannot connect" in hosts.log("a"))
        process.send_signal(number)
        process.wait(TIMEOUT_S)
    finally:
        process.kill()
        process.wait()
    assert f"{number.name} arrived while the node was waiting" in hosts.log("a")


def test_recovery_reads_old_logs_and_writes_to_a_new_volume(hosts: Deployment) -> None:
    cluster, root = start_with_a_key(hosts, "a"), hosts.root
    hosts.run("a", "backup", root / "backup", "--endpoints", hosts.urls["a"])
    hosts.kill("a")
    (root / "a" / "node-1").rename(root / "a" / "node-1.old")
    (root / "a" / "node-9.old").mkdir()
    for name in "bc":
        (root / name / "lost+found").mkdir(parents=True)
    words = ("--from", root / "a", "--url", hosts.urls["b"], "--yes-lose-data", cluster)
    report = hosts.run("b", "recover", root / "b", *words)
    assert all(fact in report for fact in ("node-1.old", "MAY LOSE", "skipping", "node-9.old"))
    words = ("--url", hosts.urls["c"], "--like", root / "a" / "cluster.toml")
    hosts.run("c", "restore", root / "backup", root / "c", *words)
    for name in "bc":
        hosts.start(name, peers="")
        assert get(hosts, name) == "kept"


def test_node_that_replaces_itself_does_not_tell_systemd_that_it_stops(hosts: Deployment) -> None:
    start_with_a_key(hosts)
    hosts.kill("b")
    away = (hosts.root / "b").rename(hosts.root / "away")
    hosts.start("b")
    hosts.healthy("abc")
    hosts.wipe("b")
    away.rename(hosts.root / "b")
    address = f"@paxos-test-{hosts.port}" if sys.platform == "linux" else str(hosts.root / "s")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(address.replace("@", "\0"))
        manager.settimeout(TIMEOUT_S)
        hosts.launch("b", ["serve"], hosts.environment("b") | {"NOTIFY_SOCKET": address})
        assert [manager.recv(999).split()[0] for _ in range(2)] == [b"READY=1"] * 2
        assert hosts.healthy("abc")[1]["b"] == 5
        hosts.processes["b"].terminate()
        assert manager.recv(999) == b"STOPPING=1"


def test_ipv6_wildcard_also_accepts_ipv4(
    hosts: Deployment, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PAXOS_PLAINTEXT", "1")
    hosts.start("a", "--listen", f"tcp://[::]:{hosts.port}", peers="")
    hosts.healthy("a")

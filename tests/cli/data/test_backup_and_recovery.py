"""Errors of ``paxos backup``, ``restore``, ``recover``, ``scrub`` and ``upgrade``.

The manual's examples, which run as tests, cover the successful cases.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from paxos.client.admin.discovery import DiscoveryResult
from paxos.core.config import FEATURE, Configuration, Governing, Member
from paxos.core.consensus.quorum import Quorums
from paxos.testing.processes import free_base_port
from tests.cli.replicas import Replicas, flip_a_bit, json_lines, paxos, replicas


@pytest.fixture
def damaged(backup: Path, tmp_path: Path) -> Path:
    content = backup.read_bytes()
    copy = tmp_path / "damaged.backup"
    copy.write_bytes(content.replace(b"needle-in-the", b"needle-in-thf"))
    assert copy.read_bytes() != content
    return copy


@pytest.mark.parametrize("command", [["backup", "--verify"], ["restore", "--replicas", "1"]])
def test_corrupt_backup_exits_5_and_is_not_restored(
    command: list[str], damaged: Path, tmp_path: Path
) -> None:
    where = [str(tmp_path / "new")] if command[0] == "restore" else []
    told = paxos(*command, str(damaged), *where)
    assert told.exit_code == 5, told.output
    assert str(damaged) in told.stderr
    assert not (tmp_path / "new").exists()


def test_backup_never_overwrites_and_verify_reports_a_missing_file(
    tcp_cluster: Replicas, backup: Path, tmp_path: Path
) -> None:
    before = backup.read_bytes()
    told = tcp_cluster("backup", str(backup))
    assert told.exit_code == 2
    assert "never overwrites a file" in told.stderr
    assert backup.read_bytes() == before
    missing = paxos("backup", "--verify", str(tmp_path / "none"))
    assert missing.exit_code == 2
    assert "none" in missing.stderr


def test_restoring_a_backup_taken_via_endpoints_uses_defaults_or_the_like_option(
    tcp_cluster: Replicas, tmp_path: Path
) -> None:
    file, new = tmp_path / "b", tmp_path / "new"
    # The test may be the cluster's first, and a node with an empty log has nothing to back up.
    assert tcp_cluster("config", "put", "like-test", "1").exit_code == 0
    told = paxos("backup", str(file), "--endpoints", tcp_cluster.url(1))
    assert told.exit_code == 0, told.output
    arguments = ["restore", str(file), str(new), "--replicas", "1"]
    default = paxos("restore", str(file), str(tmp_path / "default"), "--replicas", "1")
    assert default.exit_code == 0, default.output
    assert "--like" in default.stderr
    done = paxos(*arguments, "--like", str(tcp_cluster.config), "--json")
    assert done.exit_code == 0, done.output
    assert json_lines(done)[0]["cluster_id"] != tcp_cluster.founded["cluster_id"]
    assert paxos("scrub", str(new / "node-1")).exit_code == 0


@pytest.mark.slow
def test_recover_rejects_running_node_surviving_quorum_and_wrong_cluster_id(
    tmp_path: Path,
) -> None:
    with replicas(tmp_path / "c") as cluster:
        cluster.start(1, 2, 3)
        assert cluster("config", "put", "k", "1").exit_code == 0
        cluster.wait_equal()
        new = str(tmp_path / "new")
        one, two = str(cluster.data(1)), str(cluster.data(2))
        recover = ["recover", new, "--replicas", "1", "--config", str(cluster.config)]
        running = paxos(*recover, "--from", one)
        assert running.exit_code == 1
        assert "is still running" in running.stderr
        cluster.kill(1, 2, 3)
        quorum = paxos(*recover, "--from", one, "--from", two)
        assert quorum.exit_code == 1
        assert "member replace" in quorum.stderr
        wrong = paxos(*recover, "--from", one, "--yes-lose-data", "0" * 32, "--json")
        assert wrong.exit_code == 1
        assert cluster.founded["cluster_id"] in wrong.stderr
        (left,) = json_lines(wrong)
        assert (left["has_quorum"], left["may_lose"], left["missing"]) == (False, True, [2, 3])
        assert not Path(new).exists()


@pytest.mark.slow
def test_recover_says_safe_only_for_original_files_without_a_newer_archive(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with replicas(tmp_path / "c", count=2) as cluster:
        cluster.start(1, 2)
        assert cluster("config", "put", "k", "1").exit_code == 0
        cluster.kill(1, 2)
    recover = ["recover", str(tmp_path / "new"), "--replicas", "1", "--config", str(cluster.config)]
    original = [*recover, "--from", str(cluster.data(1))]
    assert "SAFE" in paxos(*original).stdout
    copy = shutil.copytree(cluster.data(1), tmp_path / "copy")
    assert "MAY LOSE  only what node 1" in paxos(*recover, "--from", str(copy)).stdout
    monkeypatch.setattr("paxos.cli.data.recover.find_newer", lambda *_: {"archive": "slot 9"})
    assert "MAY LOSE  anything" in paxos(*original).stdout
    assert json_lines(paxos(*original, "--json"))[0]["may_lose"]


@pytest.mark.slow
def test_recover_from_backups_of_a_quorum_promises_nothing_and_names_a_way_out(tmp_path) -> None:
    with replicas(tmp_path / "c", count=2) as cluster:
        cluster.start(1, 2)
        assert cluster("config", "put", "k", "1").exit_code == 0
        cluster.kill(1, 2)
    first, second = (shutil.copytree(cluster.data(n), tmp_path / f"backup-{n}") for n in (1, 2))
    recover = ["recover", str(tmp_path / "new"), "--replicas", "1", "--config", str(cluster.config)]
    recover += ["--yes-lose-data", cluster.founded["cluster_id"], "--from", str(first)]

    refused = paxos(*recover, "--from", str(second))
    assert refused.exit_code == 1
    assert "without data loss" not in refused.stderr
    assert "only the directory with the latest slots" in " ".join(refused.stderr.split())
    assert "without data loss" in paxos(*recover, "--from", str(cluster.data(2))).stderr
    assert paxos(*recover).exit_code == 0


@pytest.mark.slow
@pytest.mark.parametrize("storage", ["segments", "sqlite"])
def test_scrub_of_a_corrupt_log_exits_5_with_location_and_fix(storage: str, tmp_path: Path) -> None:
    with replicas(tmp_path / "c", count=1, storage=storage) as cluster:
        cluster.start(1)
        for key in range(3):
            assert cluster("config", "put", f"k{key}", f"needle-{key}-" + 3000 * "x").exit_code == 0
        (online,) = json_lines(cluster("scrub", "--node", "1", "--json"))
        assert online["sound"]
        assert online["in_use_by"] == cluster.running[1].pid
        cluster.end(1)
        damaged = flip_a_bit(cluster.data(1), b"needle-1-")
        told = paxos("scrub", str(cluster.data(1)), "--json")
        assert told.exit_code == 5, told.output
        (found,) = json_lines(told)
        assert found["unknown"] or found["hides_promise"]
        assert any(damaged.name in line for line in found["findings"])
        assert "Start the node" in told.stderr or "paxos member replace 1" in told.stderr


def test_refused_restore_removes_only_the_directories_that_it_created(
    backup: Path, tmp_path: Path
) -> None:
    (volume := tmp_path / "volume").mkdir()
    for new in (volume / "a/b", volume):
        told = paxos("restore", str(backup), str(new), "--replicas", "1", "--machine", "x=no:Such")
        assert "no module 'no'" in told.stderr
        assert list(volume.iterdir()) == []


def test_scrub_reports_missing_snapshots(backup: Path, tmp_path: Path) -> None:
    new = tmp_path / "new"
    assert paxos("restore", str(backup), str(new), "--replicas", "3").exit_code == 0
    for snapshot in (new / "node-1").glob("*.snap"):
        snapshot.unlink()
    assert "no snapshot of slots 1 to" in paxos("scrub", str(new / "node-1")).stdout


@pytest.mark.parametrize("command", ["scrub", "inspect", "recover"])
def test_cluster_of_one_without_its_snapshot_is_sent_to_a_backup(
    command: str, backup: Path, tmp_path: Path
) -> None:
    new = tmp_path / "new"
    assert paxos("restore", str(backup), str(new), "--replicas", "1").exit_code == 0
    for snapshot in (new / "node-1").glob("*.snap"):
        snapshot.unlink()
    options = [str(tmp_path / "saved"), "--replicas", "1", "--from"] if command == "recover" else []
    told = paxos(command, *options, str(new))
    assert told.exit_code == (1 if command == "recover" else 5)
    assert "`paxos restore`" in " ".join(told.stderr.split())
    assert "sound" not in told.stdout
    assert "empty" not in told.stderr


def test_scrub_needs_either_a_directory_or_a_node(tmp_path: Path) -> None:
    assert paxos("scrub").exit_code == 2
    assert paxos("scrub", str(tmp_path), "--node", "1").exit_code == 2
    assert paxos("scrub", "--node", "1").exit_code == 2
    told = paxos("scrub", str(tmp_path))
    assert told.exit_code == 2
    assert str(tmp_path) in told.stderr


@pytest.mark.slow
def test_upgrade_fails_while_a_member_is_unreachable(tmp_path: Path) -> None:
    with replicas(tmp_path / "c") as cluster:
        cluster.start(1, 2)
        cluster.leader()
        told = cluster("upgrade")
        assert told.exit_code == 1
        assert "node 3 did not respond" in told.stderr
        (shown,) = json_lines(cluster("upgrade", "--show", "--json"))
        assert [row["feature_known"] for row in shown["members"]] == [FEATURE, FEATURE, None]
        assert shown["feature"] == shown["feature_before"] == FEATURE


@pytest.mark.slow
def test_upgrade_holds_versions_and_never_lowers_the_level(tmp_path: Path) -> None:
    with replicas(tmp_path / "c", count=1) as cluster:
        text = cluster.config.read_text()
        cluster.config.write_text(text.replace(f"feature = {FEATURE}", "feature = 12"))
        cluster.start(1)
        cluster.leader()
        assert cluster("upgrade", "--show", "--hold").exit_code == 2
        told = cluster("upgrade", "--to", "11")
        assert told.exit_code == 1
        assert "cannot be lowered" in " ".join(told.stderr.split())
        (held,) = json_lines(cluster("upgrade", "--to", "13", "--hold", "--json"))
        assert (held["feature"], held["holds_versions"]) == (13, True)
        assert "on hold" in cluster("upgrade").stdout


def test_upgrade_error_identifies_the_outdated_member(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    members = tuple(Member(node, node, url=f"tcp://h:{node}") for node in (1, 2))
    before = Configuration(1, Quorums.majority([m.voter for m in members]), members, feature=1)
    told = {
        member.url: {"node": member.node, "incarnation": member.incarnation, "feature_known": known}
        for member, known in zip(members, (2, 1), strict=True)
    }
    survey = DiscoveryResult(Governing(1, before), told, {})
    monkeypatch.setattr(
        "paxos.cli.cluster.upgrade.run_admin_operation", lambda target, work: (survey, 1, "")
    )
    done = paxos("upgrade", "--endpoints", "tcp://h:1")
    assert "the cluster is at feature level 1; nothing was changed" in done.stdout
    assert "to raise it further, upgrade node 2 first" in done.stdout


@pytest.mark.slow
def test_rejected_snapshot_request_reports_node_and_reason(tmp_path: Path) -> None:
    with replicas(tmp_path / "c", count=1) as cluster:
        cluster.start(1)
        cluster.leader()
        told = cluster("snapshot", "--node", "1", "--json")
        assert told.exit_code == 1, told.output
        (row,) = json_lines(told)
        assert (row["node"], row["snapshot"]) == (1, None)
        assert "nothing has been decided" in row["reason"]
        assert "node 1 took no snapshot" in told.stderr


def test_restore_requires_exactly_one_of_replicas_and_url(backup: Path, tmp_path: Path) -> None:
    new = str(tmp_path / "new")
    assert paxos("restore", str(backup), new).exit_code == 2
    both = paxos("restore", str(backup), new, "--replicas", "1", "--url", "tcp://127.0.0.1:1")
    assert both.exit_code == 2
    url = f"tcp://127.0.0.1:{free_base_port(1)}"
    (made,) = json_lines(paxos("restore", str(backup), new, "--url", url, "--json"))
    assert [node["url"] for node in made["nodes"]] == [url]

"""The choice among an archive's clusters, and the settings with which an old slot is restored."""

from __future__ import annotations

from pathlib import Path

import pytest

import paxos
from paxos.archive.catalog import ArchivedCluster, ChoiceAmbiguous, choose_cluster
from paxos.archive.files import ClusterArchive
from paxos.archive.format import FileInfo
from paxos.archive.points import RestoreRequest, SlotOrTime, parse_restore_setting
from paxos.cluster import ClusterFile, NodeEntry, load
from paxos.cluster.lineage import derive_origin
from paxos.formation.placement import Placement
from paxos.formation.restoration import choose_for_node
from paxos.testing.processes import free_base_port
from tests.archive.clusters import restore


def url(host):
    return f"tcp://{host}:1"


def archived(name, host, began, ended, parent=None, slot=50):
    origin = parent and derive_origin(
        parent.lineage, slot, old_urls=parent.urls, new_urls=[url(host)], now_us=began
    )
    file = ClusterFile(Path(), name * 32, (NodeEntry(1, url(host), "", 1),), {}, origin=origin)
    files = [FileInfo(100, 1, began, ended, 0)]
    return ArchivedCluster(ClusterArchive("archive", file.cluster), files, file)


FIRST = archived("1", "a", 10, 20)


def test_choice_is_the_last_successor_or_the_one_that_had_the_point():
    second = archived("2", "a", 30, 40, FIRST)
    redone = archived("3", "a", 50, 60, FIRST, slot=70)
    clusters = [FIRST, second, redone]
    assert choose_cluster(clusters) is choose_cluster(clusters, [url("x")]) is redone
    by_time = [choose_cluster(clusters, until=SlotOrTime(None, time)) for time in (5, 15, 35, 55)]
    assert by_time == [FIRST, FIRST, second, redone]
    assert [choose_cluster(clusters, until=SlotOrTime(slot)) for slot in (70, 71)] == [
        FIRST,
        redone,
    ]


def test_staging_copy_is_not_chosen_although_it_wrote_last():
    clusters = [FIRST, archived("2", "s", 15, 99, FIRST)]
    for urls in ([], [url("a")], [url("x")]):
        assert choose_cluster(clusters, urls) is FIRST


def test_cluster_that_was_restored_on_new_hosts_is_chosen_at_its_urls():
    moved = archived("2", "m", 30, 40, FIRST)
    assert choose_cluster([FIRST, moved], [url("m")]) is moved


@pytest.mark.parametrize(
    ("other", "host"),
    [
        pytest.param(archived("2", "a", 15, 99, FIRST), "a", id="staging with the same URLs"),
        pytest.param(archived("2", "s", 15, 99, FIRST), "s", id="staging is refreshed"),
        pytest.param(archived("2", "m", 30, 40, FIRST), "x", id="it may have moved"),
        pytest.param(archived("2", "a", 30, 40), "a", id="unrelated at the same URLs"),
    ],
)
def test_ambiguous_choice_lists_the_urls_and_origins(other, host):
    with pytest.raises(ChoiceAmbiguous) as raised:
        choose_cluster([FIRST, other], [url(host)])
    facts = ("archive/" + "2" * 32, url("a"), other.urls[0], other.lineage.describe_origin())
    assert all(fact in str(raised.value) for fact in facts)


def test_cluster_id_setting_settles_that_a_predecessor_wrote_too_long():
    second = archived("2", "a", 15, 99, FIRST)

    def choose(pinned):
        placement = Placement(url("a"), (url("a"),), pinned.lineage.cluster)
        return choose_for_node([FIRST, second], placement, RestoreRequest())

    assert choose(second) is second
    with pytest.raises(paxos.HistoryUnavailable, match="still wrote"):
        choose(FIRST)  # the successor may be a staging cluster


def test_successor_is_later_than_its_origin_despite_a_wrong_clock():
    second = archived("2", "a", 30, 40, FIRST)
    third = archived("3", "a", 1, 2, second)
    assert second.lineage.yields_to(third.lineage)
    assert not third.lineage.yields_to(second.lineage)


def test_spellings_of_one_time_are_one_restore_request():
    texts = ("2026-11-21T14:00:00+01:00", "2026-11-21T13:00:00Z")
    assert len({parse_restore_setting(each).key for each in texts}) == 1
    assert not parse_restore_setting("latest").key
    assert parse_restore_setting("1" * 32 + "/latest").key


@pytest.mark.parametrize("text", ["true", "+5m", "2026-11-21T14:00:00", "s3://bucket/shop", "x/7"])
def test_invalid_restore_setting_names_the_variable(text):
    with pytest.raises(paxos.ConfigurationInvalid, match="PAXOS_RESTORE"):
        parse_restore_setting(text)


@pytest.mark.slow
def test_slot_before_an_added_state_machine_is_restored_without_it(tmp_path):
    archive = tmp_path / "archive"
    node = {"data": tmp_path / "a", "url": f"tcp://127.0.0.1:{free_base_port(1)}"}
    slots = []
    for names in (["config"], ["config", "added"]):
        machines = dict.fromkeys(names, paxos.EdgeConfig)
        with paxos.blocking.open_node(**node, archive=archive, machines=machines) as running:
            running.client.config.put("key", len(names))
        slots.append(paxos.open_history(archive).ranges[-1].last)
    assert paxos.open_history(archive, {"config": paxos.EdgeConfig}).state("config", slots[0])
    code = ("--machine", "config=paxos:EdgeConfig")
    assert "--machine added=" in restore(archive, tmp_path / "late", *code).stderr
    result = restore(archive, tmp_path / "early", "--until", str(slots[0]), *code)
    assert result.exit_code == 0, result.output
    assert list(load(tmp_path / "early" / "cluster.toml").machines) == ["config"]

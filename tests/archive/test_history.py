"""``open_history``, ``paxos inspect`` and ``paxos restore`` on intact and on damaged files."""

from __future__ import annotations

import json
import shutil
from dataclasses import replace
from datetime import datetime, timedelta
from types import SimpleNamespace

import pytest
import trio

import paxos
from paxos import cluster, typed
from paxos.archive import intervals, snapshot_uploads, uploader
from paxos.archive.format import describe_entries, encode_entries
from paxos.input.quantities import timestamp_text
from paxos.testing.processes import free_base_port
from statemachines.typed.requests.idempotency import encode_key
from tests.archive import bank
from tests.archive.bank import Add
from tests.archive.clusters import (
    add,
    add_files,
    create,
    files_of,
    restore,
    restored_money,
    running,
)
from tests.cli.replicas import json_lines
from tests.cli.replicas import paxos as run_command
from tests.waiting import until

BATCH = (Add("bob", 5), Add("bob", -8), Add("bob", 0), Add("bob", 4))
"""One batch, in which a balance is negative only between two commands."""


@pytest.fixture(scope="module")
def recorded(tmp_path_factory):
    """A stopped cluster, its archive and a backup. The snapshot is after the third command."""
    root = tmp_path_factory.mktemp("history")
    made, archive = create(root / "c"), root / "a"

    async def record():
        async with running(made, archive) as (node,):
            slots = await add_files(node, [1, 2, 3])
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(snapshot_uploads, "REPLAY_BYTES_MIN", 1)
                node.extensions.archiver.writer.checks.request_check()
                await until(files_of(made, archive).list_snapshots)
            await node.client.submit_many("bank", [typed.request_bytes(each) for each in BATCH])
            await typed.Client(node.client, "bank").submit(Add("cy", 1), key="once")
            await node.client.config.put("site/fps", 25)
            slots += await add_files(node, [4, 5, 6])
            words = ("backup", str(root / "backup"), "--config", str(made.path))
            assert (await trio.to_thread.run_sync(run_command, *words)).exit_code == 0
            return slots

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(intervals, "LEADER_DELAY_S", 0.05)
        patch.setattr(uploader, "DIGEST_TIME_FRACTION", 1)
        slots = trio.run(record)
    times = {each.slot: each.time for each in paxos.open_history(archive).commands()}
    return SimpleNamespace(root=root, made=made, archive=archive, slots=slots, times=times)


@pytest.fixture
def copy(recorded, tmp_path):
    """A copy of the archive that a test may damage."""
    shutil.copytree(recorded.archive, tmp_path / "a")
    files = files_of(recorded.made, tmp_path / "a")
    by_slot = {each.last: each for each in files.list_log()}
    directory = tmp_path / "a" / recorded.made.cluster
    return SimpleNamespace(archive=tmp_path / "a", files=files, log=by_slot, directory=directory)


@pytest.mark.slow
def test_commands_show_their_idempotency_keys(recorded):
    [keyed] = [each for each in paxos.open_history(recorded.archive).commands() if each.key]
    assert (keyed.key, keyed.command) == ("once", Add("cy", 1))
    assert "(key 'once')" in str(keyed)
    assert str(replace(keyed, key=encode_key(("cy", "once")))) == str(keyed)


def test_state_at_a_time_is_the_state_before_the_first_later_command(recorded):
    history = paxos.open_history(recorded.archive, {"bank": bank.machine})
    for slot, before, after in zip(
        recorded.slots[1:], (1, 3, 6, 10, 15), (3, 6, 10, 15, 21), strict=True
    ):
        time = recorded.times[slot]
        for point in (slot, str(slot), time, time.isoformat(), f"{time:%F %T.%f} UTC"):
            assert history.state("bank", point).money["ann"] == after
        assert history.state("bank", time - timedelta(microseconds=1)).money["ann"] == before


@pytest.mark.parametrize("source", ["a", "backup", "c", "c/node-1"])
def test_every_kind_of_source_gives_a_read_only_state(recorded, source):
    history = paxos.open_history(recorded.root / source, {"bank": bank.machine})
    state = history.state("bank")
    assert state == bank.Bank({"ann": 21, "bob": 1, "cy": 1}, 10)
    assert history.state("config") == {"site/fps": 25}
    with pytest.raises(typed.StateError):
        state.money["ann"] = 0


def test_data_directory_without_its_cluster_file_is_replayed_and_checked(recorded, tmp_path):
    shutil.copytree(recorded.root / "c/node-1", tmp_path / "node")
    history = paxos.open_history(tmp_path / "node", {"bank": bank.machine})
    assert history.state("bank", recorded.slots[1]).money == {"ann": 3}
    with pytest.raises(paxos.HistoryUnavailable, match="does not reproduce the results"):
        list(paxos.open_history(tmp_path / "node", {"bank": bank.wrong_result}).commands())


def test_corrupt_data_directory_does_not_pass_an_earlier_state_for_its_end(recorded, tmp_path):
    shutil.copytree(recorded.root / "c", tmp_path / "c")
    for path in (tmp_path / "c/node-1").iterdir():
        path.write_bytes(path.read_bytes().replace(b"bob", b"rob"))
    result = run_command("inspect", str(tmp_path / "c"), "--state", "bank")
    assert result.exit_code == 5 and "can be restored is" in result.stderr
    assert paxos.open_history(tmp_path / "c").state("bank", recorded.slots[2]).money == {"ann": 6}


def test_changed_code_is_told_the_first_time_that_does_not_need_the_old_code(recorded):
    history = paxos.open_history(recorded.archive, {"bank": bank.wrong_result})
    with pytest.raises(paxos.HistoryUnavailable, match=rf"after .*\(slot {recorded.slots[2]}\)"):
        list(history.commands())


def test_commands_have_their_classes_and_outcomes(recorded):
    since, last = recorded.times[recorded.slots[2]], recorded.slots[3]
    commands = paxos.open_history(recorded.archive).commands(since, last)
    assert [(c.command, c.result, c.error) for c in commands if c.machine == "bank"] == [
        (Add("ann", 3), 6, None),
        (Add("bob", 5), 5, None),
        (Add("bob", -8), -3, None),
        (Add("bob", 0), None, "the amount is zero"),
        (Add("bob", 4), 1, None),
        (Add("cy", 1), 1, None),
        (Add("ann", 4), 10, None),
    ]


def test_commands_can_begin_at_any_slot_of_a_file(recorded):
    history = paxos.open_history(recorded.archive)
    everything = list(history.commands())
    for slot in range(1, recorded.slots[-1] + 1):
        assert list(history.commands(slot)) == [each for each in everything if each.slot >= slot]


def test_find_names_a_command_whose_batch_repairs_the_violation(recorded, tmp_path):
    history = paxos.open_history(recorded.archive)
    found = history.find("bank", lambda state: any(each < 0 for each in state.money.values()))
    assert (found.command, found.result) == (Add("bob", -8), -3)
    assert history.find("bank", lambda state: "nobody" in state.money) is None
    assert history.find("config", lambda keys: "site/fps" in keys).machine == "config"
    until = str(found.slot - 1)
    assert restored_money(recorded.archive, tmp_path / "r", "--until", until) == {"ann": 6}


def test_find_refuses_a_predicate_that_is_already_true(recorded):
    with pytest.raises(paxos.HistoryUnavailable, match="already true"):
        paxos.open_history(recorded.archive).find("bank", lambda s: s.count, recorded.slots[1])


def test_error_of_a_predicate_reaches_the_caller(recorded):
    with pytest.raises(ZeroDivisionError):
        paxos.open_history(recorded.archive).find("bank", lambda state: state.count and 1 / 0)


@pytest.mark.parametrize(
    ("point", "fact"),
    [
        (datetime(2026, 1, 1), "no time zone"),
        ("14:03", "not a time or a slot"),
        ("+5m", "not a time or a slot"),
        (0, "no slot 0"),
        (1_800_000_000, "last time before that"),
        ("2001-01-01T00:00:00Z", "first time after that"),
        ("2201-01-01T00:00:00Z", "last time before that"),
    ],
)
def test_point_outside_the_history_is_an_error(recorded, point, fact):
    with pytest.raises(paxos.HistoryUnavailable, match=fact):
        paxos.open_history(recorded.archive).state("bank", point)


AFTER_THE_END = "2201-01-01T00:00:00Z"


def test_time_after_the_end_of_an_archive_explains_how_to_get_the_newest_state(recorded, tmp_path):
    for result in (
        restore(recorded.archive, tmp_path / "r", "--until", AFTER_THE_END),
        run_command("inspect", str(recorded.archive), "--until", AFTER_THE_END),
    ):
        assert result.exit_code == 2 and "it ends before" in result.stderr
        assert "An idle or stopped cluster archives nothing new" in result.stderr
        assert "leave the time out" in result.stderr and "PAXOS_RESTORE=latest" in result.stderr


@pytest.mark.parametrize("source", ["backup", "c/node-1"])
def test_time_after_the_end_of_another_source_gives_no_archive_advice(recorded, source):
    result = run_command("inspect", str(recorded.root / source), "--until", AFTER_THE_END)
    assert "it ends before" in result.stderr and "idle" not in result.stderr


def test_unknown_machine_or_an_instance_is_an_error(recorded):
    with pytest.raises(paxos.MachineInvalid, match="bank, config"):
        paxos.open_history(recorded.archive).state("bnak")
    with pytest.raises(paxos.MachineInvalid, match="instance"):
        paxos.open_history(recorded.archive, {"bank": bank.machine()})


@pytest.mark.parametrize("edit", ["result", "state"])
def test_restore_with_changed_code_creates_nothing(recorded, tmp_path, edit):
    option = f"bank=tests.archive.bank:wrong_{edit}"
    result = restore(recorded.archive, tmp_path / "r", "--machine", option)
    assert result.exit_code == 7 and "does not reproduce the results" in result.stderr
    assert "that slot has Add(account=" in " ".join(result.stderr.split())
    assert run_command("inspect", str(recorded.archive), "--machine", option).exit_code == 7
    assert not (tmp_path / "r").exists()


def test_restore_reports_where_it_stopped_and_skips_revisions(recorded, tmp_path):
    slot = recorded.slots[4]
    result = restore(recorded.archive, tmp_path / "r", "--until", str(slot), "--json")
    (printed,) = json_lines(result)
    assert printed["through"] == slot
    assert datetime.fromisoformat(printed["time"]) == recorded.times[slot]

    async def write():
        async with running(cluster.load(tmp_path / "r/cluster.toml"), "") as (node,):
            assert await typed.Client(node.client, "bank").submit(Add("ann", 1)) == 16
            return (await node.client.config.put("site/fps", 30)).revision

    assert trio.run(write) > 10**15


def _cluster_directory(path):
    return next(each for each in path.parents if (each / "snapshots").is_dir())


DAMAGES = {
    "missing": lambda path: path.unlink(),
    "empty": lambda path: path.write_bytes(b""),
    "truncated": lambda path: path.write_bytes(path.read_bytes()[:-20]),
    "corrupt": lambda path: path.write_bytes(path.read_bytes()[:-20] + bytes(20)),
    "replaced": lambda path: shutil.copy(min(_cluster_directory(path).rglob("*.log")), path),
}


@pytest.mark.parametrize("damage", DAMAGES)
@pytest.mark.parametrize("by_time", [False, True])
def test_damaged_log_file_names_the_last_time_that_can_be_restored(
    recorded, copy, tmp_path, damage, by_time
):
    good, lost = recorded.slots[3:5]
    DAMAGES[damage](copy.directory / copy.log[lost].key)
    options = ("--until", recorded.times[lost].isoformat()) if by_time else ()
    result = restore(copy.archive, tmp_path / "r", *options)
    time = timestamp_text(copy.log[good].latest)
    assert result.exit_code == 5 and f"can be restored is {time} (slot {good})" in result.stderr
    assert not (tmp_path / "r").exists()
    assert restored_money(copy.archive, tmp_path / "r", "--until", time)["ann"] == 10


def test_log_that_ends_before_a_snapshot_is_neither_corrupt_nor_taken_for_whole(recorded, copy):
    (snapshot,) = copy.files.list_snapshots()
    log_end = recorded.slots[1]
    copy.files.delete(each for each in copy.log.values() if each.last > log_end)
    history = paxos.open_history(copy.archive)
    assert [each.command for each in history.commands(until=log_end)][-1] == Add("ann", 2)
    assert history.state("bank").money == {"ann": 6}
    for read in (
        lambda: list(history.commands()),
        lambda: list(history.commands(until=snapshot.last)),
        lambda: history.find("bank", lambda bank: bank.money.get("ann") == 6),
    ):
        with pytest.raises(
            paxos.HistoryUnavailable, match=f"slot {log_end + 1} .* log yet"
        ) as stop:
            read()
        assert type(stop.value) is paxos.HistoryUnavailable


def test_corrupt_last_file_is_not_taken_for_the_end(recorded, copy, tmp_path):
    DAMAGES["truncated"](copy.directory / copy.log[max(copy.log)].key)
    result = restore(copy.archive, tmp_path / "r")
    assert result.exit_code == 5 and "can be restored is" in result.stderr


@pytest.mark.parametrize("damage", DAMAGES)
def test_damaged_snapshot_is_replaced_by_the_log_before_it(copy, tmp_path, damage):
    for file in copy.files.list_snapshots():
        DAMAGES[damage](copy.directory / file.key)
    assert restored_money(copy.archive, tmp_path / "r")["ann"] == 21


@pytest.mark.slow
def test_no_flipped_bit_restores_a_wrong_state(recorded, copy):
    path = copy.directory / copy.log[recorded.slots[4]].key
    data = path.read_bytes()
    for offset in [*range(0, len(data) - 120, 41), *range(len(data) - 120, len(data))]:
        path.write_bytes(data[:offset] + bytes([data[offset] ^ 1]) + data[offset + 1 :])
        with pytest.raises(paxos.HistoryUnavailable, match="can be restored"):
            paxos.open_history(copy.archive).state("bank")


def test_files_of_another_cluster_are_refused(recorded, copy):
    copy.directory.rename(copy.archive / ("0" * 32))
    with pytest.raises(paxos.HistoryUnavailable, match="another file or cluster"):
        paxos.open_history(copy.archive)


def test_file_that_continues_another_history_is_refused(recorded, copy):
    file = copy.log[recorded.slots[4]]
    header, entries = copy.files.read_log(file)
    body = [encode_entries(entries)]
    copy.files.write(describe_entries(entries), body, header.cluster_file, header.previous ^ 1)
    with pytest.raises(paxos.HistoryUnavailable, match="another history"):
        paxos.open_history(copy.archive).state("bank")


async def test_time_that_the_clock_passed_twice_is_refused(tmp_path):
    made, hour = create(tmp_path / "c"), 3600 * 10**6
    now = SimpleNamespace(us=2 * 10**15)
    async with running(made, tmp_path / "a", wall_clock_us=lambda: now.us) as (node,):
        for hours in (0, 1, 5, 2, 6, 7):
            now.us = 2 * 10**15 + hours * hour
            with trio.fail_after(60):
                while abs(node.replica.executor.moment.calendar - now.us) > hour // 10:
                    await add(node, "ann", 1)
    history = paxos.open_history(tmp_path / "a")
    with pytest.raises(paxos.HistoryUnavailable, match="ambiguous"):
        history.state("bank", timestamp_text(2 * 10**15 + 3 * hour))
    assert history.state("bank", timestamp_text(2 * 10**15 + 11 * hour // 2)).money


def test_inspect_prints_ranges_commands_and_a_state(recorded):
    source, slot = str(recorded.archive), str(recorded.slots[1])
    assert "(slot 1) to" in run_command("inspect", source).stdout
    assert json_lines(run_command("inspect", source, "--json"))[0]["ranges"][0]["first"] == 1
    line = run_command("inspect", source, "--since", slot, "--until", slot).stdout
    assert f"slot {slot} " in line and "Add(account='ann', amount=2) -> 3" in line
    first, *_ = json_lines(run_command("inspect", source, "--since", slot, "--json"))
    assert (first["name"], first["command"]) == ("Add", {"account": "ann", "amount": 2})
    state = run_command("inspect", source, "--state", "bank", "--until", slot).stdout
    assert json.loads(state) == {"money": {"ann": 3}, "count": 2}


@pytest.mark.slow
def test_empty_node_forms_no_cluster_beside_an_archive_with_data(recorded, copy, tmp_path):
    node = {"data": tmp_path / "d", "url": f"tcp://127.0.0.1:{free_base_port(1)}"}
    with pytest.raises(paxos.ConfigurationInvalid, match=f"{recorded.made.cluster}.*paxos restore"):
        paxos.blocking.open_node(**node, archive=copy.archive).close()
    node["data"].rename(tmp_path / "aside")
    result = run_command("restore", str(copy.archive), str(node["data"]), "--url", node["url"])
    assert result.exit_code == 0, result.output
    with paxos.blocking.open_node(**node, archive=copy.archive) as restored:
        assert restored.client.config.get("site/fps").value == 25


def test_restore_refuses_bad_arguments(recorded, tmp_path):
    for source, options, fact in [
        (recorded.root / "backup", ("--until", "3"), "needs an archive"),
        (tmp_path / "typo", (), "neither a backup file nor an archive"),
        (recorded.root / "c", (), "neither a backup file nor an archive"),
        ("gs://bucket", (), "s3://bucket/shop"),
    ]:
        result = restore(source, tmp_path / "r", *options)
        assert result.exit_code == 2 and fact in result.stderr
    assert "not an empty directory" in restore(recorded.archive, recorded.root / "c").stderr


def test_restore_explains_the_start_with_a_peer_list_first(recorded, tmp_path):
    words, url = ("restore", str(recorded.archive), str(tmp_path / "r")), "tcp://127.0.0.1:7001"
    for options in ((), ("--url", f"{url},tcp://127.0.0.1:7002")):
        result = run_command(*words, *options)
        assert result.exit_code == 2 and "one peer" in result.stderr
    text = run_command(*words, "--url", url).stdout
    assert text.index("stop all") < text.index(f"PAXOS_URL={url}") < text.index("paxos serve")
    assert "move it aside" in run_command(*words, "--url", url).stderr


def test_reading_changes_no_file(recorded):
    files = [path for path in recorded.root.rglob("*") if path.is_file()]
    before = [path.stat().st_mtime_ns for path in files]
    for source in ("a", "backup", "c"):
        list(paxos.open_history(recorded.root / source).commands())
    assert [path.stat().st_mtime_ns for path in files] == before

"""Non-interference of ACLs, over every command and query of both built-in state machines.

Two clusters run the same random history, in which several identities share leases and task IDs.
They differ only in what the user ``eve`` may not read: the names, number and values of keys, and
the kinds and data of tasks. Eve sends both clusters the same requests. At feature level 7 these
include etcd's requests and the native ones in formats 2 and 3, with keys that are not paths.

* Confidentiality: she gets the same responses, except for the counts in statistics.
* Integrity: none of her commands changes state outside her grants.
"""

from __future__ import annotations

from random import Random

import msgpack
import pytest

from paxos.core.acl import Grant
from paxos.core.config import FEATURE, FEATURE_KV, FEATURE_SCHEDULER, FEATURE_TASK_ISOLATION
from paxos.core.messages import Status
from statemachines.common.quota import QUOTA, quota_command
from statemachines.common.requests import request
from statemachines.edge_config import client as config
from statemachines.edge_config import format as config_form
from statemachines.edge_config import lease_requests as leases
from statemachines.edge_config.kv import calls
from statemachines.edge_config.kv import requests as kv_form
from statemachines.edge_config.kv import types as kv
from statemachines.edge_config.kv.keys import key_to_text
from statemachines.edge_config.machine import EdgeConfig
from statemachines.task_log import format as task_form
from statemachines.task_log import requests as tasks
from statemachines.task_log.machine import TaskLog
from tests.statemachines.acl_cluster import AclCluster

PROFILES = {
    "site": [("read", "open"), ("write", "open"), ("lease", "open"), ("submit", "open")],
    "write-only": [("write", "drop"), ("lease", "drop")],
    "reader": [("read", "open")],
    "worker": [("claim", "")],
    "submitter": [("submit", "")],
}
"""Eve's grants, as (permission, path)."""

OTHERS = [Grant(who, right) for who in ("bob", "carol") for right in ("read", "write", "lease")]
KEYS = ("open/@/1", "open/@/2", "opens/1", "drop/1", "hidden/a")
PREFIXES = ("", "open", "open/", "open/@/", "drop/", "hidden/")
ODD_KEYS = (b"open", b"open/", b"open//\xff", b"open\0", b"open\xff", b"/open/a", b"drop/\0")
SECRET_KEYS = (b"open-", b"open0", b"open\0/a", b"ope\xff", b"/open/b", b"drop0", b"\0", b"\xff")
"""These exist in only one cluster. They sort next to the keys that eve may use."""
SPANS = (
    *((b"open/", end) for end in (b"open0", b"open0\0", b"open1", b"open/\xff", b"\0")),
    *((b"open", end) for end in (b"open\0", b"open/", b"open0", b"opeo")),
    *((b"open.", b"open0"), (b"open/@/", b"open/@0"), (b"/open/", b"/open0"), (b"\0", b"\0")),
    *((b"drop/", b"drop0"), (b"drop/", b"drop1"), (b"open0", b"open/")),
)
TASKS = ("t1", "t2", "t3")
LONG = 10**9  # no lease expires, because every slot takes one microsecond
COUNTS = {
    ("config", config_form.STATS),
    ("config", QUOTA),
    ("config", kv_form.STATUS),
    ("jobs", QUOTA),
}


def covers(profile: str, rights: tuple[str, ...], path: str) -> bool:
    """The specification of grants, written independently of the ACL."""
    return any(
        right in rights and below in ("", path.split("/", maxsplit=1)[0])
        for right, below in PROFILES[profile]
    )


def schedule_command(name: str, kind: str) -> bytes:
    spec = task_form.ScheduleSpec(tasks.task_spec(name, kind), 10**15, "all", "allow")
    return tasks.schedule_command(spec)


class World:
    """One of the two clusters. ``secret`` is 0 or 1, and selects the state that eve cannot read."""

    def __init__(self, profile: str, secret: int, feature: int = FEATURE_KV) -> None:
        self.profile, self.secret = profile, secret
        grants = [Grant("eve", right, "", path) for right, path in PROFILES[profile]]
        self.cluster = AclCluster(*OTHERS, *grants, feature=4)
        self.cluster.run("bob", "config", leases.grant_command(60))  # has no owner
        self.cluster.feature = feature
        for owner in ("bob", "eve", "carol"):
            self.cluster.attempt(owner, "config", leases.grant_command(60))
        self.store = self.cluster.executor._machines["config"]
        self.log = self.cluster.executor._machines["jobs"]

    def text(self, rights: tuple[str, ...], path: str) -> str:
        return "public" if covers(self.profile, rights, path) else "secret" * (1 + self.secret)

    def registration(self) -> int:
        record = self.log._nodes.record("n")
        return 1 if record is None else record.registration

    def token(self, task_id: str) -> int:
        task = self.log._store.find(task_id)
        return max(1, task.token if task else 1)

    def others_write(self, rng: Random) -> None:
        key, lease = rng.choice((*KEYS, "hidden/b")), rng.randrange(5)
        key += "-x" * (key == "hidden/b") * self.secret
        who = ("carol", "bob", "admin")[rng.randrange(3)]
        put = config.Put(key, self.text(("read",), key).encode(), lease=lease)
        more = [config.Put(f"hidden/more-{rng.randrange(9)}", b"")] * self.secret
        command = config.transaction_command([], [put, *more])
        if (chance := rng.random()) < 0.1:
            command = config.delete_command(key)
        elif chance < 0.13:
            command = leases.revoke_command(max(1, lease))
        self.cluster.attempt(who, "config", command)

    def others_write_any_key(self, rng: Random) -> None:
        key, who = rng.choice(ODD_KEYS), rng.choice(("carol", "bob", "admin"))
        put = kv.Put(key, self.text(("read",), key.decode("latin-1")).encode(), rng.randrange(6))
        more = [kv.Put(rng.choice(SECRET_KEYS), b"secret")] * self.secret
        self.cluster.attempt(who, "config", calls.write_command(kv.Txn(success=[put, *more])))
        self.cluster.attempt(who, "config", calls.encode(kv_form.GRANT, 60, rng.randint(1, 5)))

    def others_work(self, rng: Random) -> None:
        reading, task_id = ("read", "submit", "claim"), rng.choice(TASKS)
        kind = "open" if rng.random() < 0.4 else self.text(reading, "hidden")
        task = self.log._store.find(task_id)
        text = self.text(reading, kind if task is None else task.spec.kind)
        token, node = self.token(task_id), tasks.node_spec("n", "edge", lease=LONG, capacity=10**7)
        submit = tasks.submit_command([tasks.task_spec(task_id, kind, text.encode())])
        claim = tasks.claim_command("n", self.registration(), 3, LONG)
        for command in rng.choice(
            [
                [submit, schedule_command(task_id, kind)],
                [tasks.register_command(node), submit],
                [claim],
                [claim],
                [tasks.progress_command(task_id, token, text.encode())],
                [tasks.append_log_command(task_id, token, 0, f"{text}\n".encode())],
                [tasks.limit_command(kind, 2)],
                [tasks.complete_command(task_id, token, text.encode())],
                [tasks.fail_command(task_id, token, text, retry=False)],
                [tasks.cancel_command(task_id)],
                [tasks.retain_command(0), tasks.retain_command(100)],  # frees the IDs for reuse
            ]
        ):
            self.cluster.attempt("admin", "jobs", command)

    def outside_the_grants(self) -> dict[object, object]:
        """Return the state that eve must not be able to change."""
        store, table = self.store._store, self.store._leases
        found: dict[object, object] = {
            "settings": (
                store.keep_revisions,
                store.oldest,
                self.store._quota,
                self.log._store.quota,
            ),
            "retention": (self.log._store.keep_finished, self.log._store.keep_age),
        }
        for key in filter(store.live_version, store.latest):
            lease = table.lease_by_key.get(key, 0)
            # An administrator who attaches a key to eve's lease lets her delete it.
            if not covers(self.profile, ("write",), key) and table.owner(lease) != "eve":
                found["key", key] = store.live_version(key), lease
        for number, lease in table._leases.items():
            foreign = [k for k in table.keys(number) if not covers(self.profile, ("write",), k)]
            if lease.owner not in ("eve", "") or (foreign and not lease.owner):
                found["lease", number] = lease
                found["attached", number] = set(table.keys(number))
        if not covers(self.profile, ("claim",), ""):
            found["nodes"] = list(self.log._nodes.records())
            for task in filter(None, map(self.log._store.find, TASKS)):
                if not covers(self.profile, ("submit",), task.spec.kind):
                    found["task", task.spec.id] = task
        for name, schedule in self.log._transitions.schedules.by_name.items():
            if not covers(self.profile, ("submit",), schedule.spec.task.kind):
                found["schedule", name] = schedule
        return found


def config_requests(rng: Random, revision: int) -> tuple[list[bytes], list[bytes]]:
    """Return one command and one query of every kind."""
    key, other, prefix = rng.choice(KEYS), rng.choice(KEYS), rng.choice(PREFIXES)
    lease, past = rng.randint(1, 5), max(0, revision - rng.randrange(8))
    operations = [config.Put(key, b"eve", lease=lease), config.Delete(key), config.Get(key)]
    guess = config.Condition(other, "value", "==", b"secret")
    commands = [
        config.put_command(key, b"eve"),
        config.delete_command(key),
        config.compare_and_set_command(key, b"secret", b"eve"),
        *(config.transaction_command([], [each]) for each in operations),
        config.transaction_command([guess], [rng.choice(operations)], [rng.choice(operations)]),
        config.compact_command(past),
        config.retain_command(3),
        request(1, config_form.ADD, key, b"1"),
        leases.grant_command(60),
        leases.renew_command(lease),
        leases.revoke_command(lease),
        quota_command(2**20, None),
    ]
    queries = [
        config.get_query(key, rng.choice((None, past))),
        config.range_query(prefix, limit=rng.choice((1, 9)), keys_only=rng.random() < 0.5),
        config.internal_range_query(prefix, "", None, config_form.DEFAULT_LIMITS),
        config.history_query(key),
        config.stats_query(),
        config.watch_query(prefix, past),
        config.watch_query(key, past, exact=True),
        leases.lease_query(lease),
        leases.position_query(key, rng.choice((None, prefix))),
        request(1, config_form.CHANGES_SINCE, ("open/", prefix), past),
        request(1, config_form.DELETED_KEYS, ("open/", prefix), past),
        request(1, config_form.LIST_KEYS, prefix, "", 1, None),
        request(1, config_form.DIGEST, prefix, "", None, None),
        request(1, QUOTA),
    ]
    return commands, queries


def in_format(number: int, data: bytes) -> bytes:
    return request(number, *msgpack.unpackb(data)[1:])


def kind_of(data: bytes) -> int:
    return msgpack.unpackb(data)[1]


def kv_requests(rng: Random, revision: int) -> tuple[list[bytes], list[bytes]]:
    """Return etcd's commands and queries, and the native ones in formats 2 and 3."""
    key = rng.choice((*ODD_KEYS, *SECRET_KEYS[:2], *map(str.encode, KEYS)))
    span, other = (rng.choice((*SPANS, *[(key, b"")] * 6)) for _ in range(2))
    lease, past, flag = rng.randint(1, 5), max(1, revision - rng.randrange(8)), rng.random() < 0.5
    read = kv.Range(*span, revision=rng.choice((0, past)), count_only=rng.random() < 0.3)
    guess = kv.Compare(*other, kv.CompareTarget.VALUE, kv.CompareResult.LESS, b"secrets")
    operations = [
        kv.Put(key, b"eve", rng.choice((0, lease)), prev_kv=flag),
        kv.Put(key, lease=lease, prev_kv=flag, ignore_value=True),
        kv.Put(key, b"eve", prev_kv=flag, ignore_lease=True),
        kv.DeleteRange(*span, prev_kv=flag),
        read,
    ]
    nested = kv.Txn([guess], [rng.choice(operations)], [rng.choice(operations)])
    commands = [
        *map(calls.write_command, (*operations, nested, kv.Txn(failure=[nested]))),
        calls.write_command(kv.Txn(success=[kv.Txn(success=[nested])])),
        calls.encode(kv_form.COMPACT, past),
        calls.encode(kv_form.GRANT, 60, rng.choice((0, lease))),
        calls.encode(kv_form.REVOKE, lease),
        calls.encode(kv_form.KEEP_ALIVE, lease),
        calls.encode(kv_form.TIME_TO_LIVE, lease, flag),
        calls.encode(kv_form.LIST_LEASES, flag),
    ]
    queries = [
        calls.read_query(kv.Txn(success=[read])),
        calls.read_query(kv.Txn(success=[kv.Txn([guess])])),
        calls.read_query(kv.Txn(success=[operations[0]])),
        calls.encode(kv_form.PAGE, calls.to_range_op(read), flag),
        calls.changes_query(*span, past),
        calls.changes_query(*span, past, 0, kv_form.BRIEF_CHANGES),
        calls.encode(kv_form.STATUS),
        request(2, config_form.GET, key_to_text(key), None),
    ]
    commands.append(request(2, config_form.DELETE, key_to_text(key)))
    native_commands, native_queries = config_requests(rng, revision)
    commands += [in_format(2, each) for each in native_commands]
    queries += [in_format(rng.choice((2, 3)), each) for each in native_queries]
    return commands, queries


def task_requests(rng: Random, world: World) -> tuple[list[bytes], list[bytes]]:
    """Return one command and one query of every kind. Eve guesses every token correctly."""
    task_id, kind = rng.choice(TASKS), rng.choice(("open", "open", "secret"))
    token, registration = world.token(task_id), world.registration()
    past = rng.randint(0, world.log._store.revision)
    detailed = tasks.task_spec(task_id, kind, b"secret")._replace(details=b"secret")
    commands = [
        tasks.submit_command([tasks.task_spec(task_id, kind, b"secret")]),
        tasks.submit_command([tasks.task_spec(f"e{past}", kind, depends_on=[task_id])]),
        tasks.register_command(tasks.node_spec("n", "edge", lease=LONG)),
        tasks.report_command("n", registration, 1),
        tasks.leave_command("n", registration),
        tasks.drain_command("n"),
        tasks.claim_command("n", registration, 1, LONG),
        tasks.extend_command("n", registration, [(task_id, token)], LONG),
        tasks.progress_command(task_id, token, b"eve"),
        tasks.complete_command(task_id, token, b"secret"),
        tasks.fail_command(task_id, token, "eve"),
        tasks.give_back_command(task_id, token, "eve"),
        tasks.cancel_command(task_id),
        tasks.retry_command(task_id),
        tasks.replan_command(0, 9),
        tasks.tick_command(),
        tasks.retain_command(1),
        tasks.submit_command([tasks.task_spec(task_id, kind, b"secret")], wait_for_node=True),
        tasks.declare_command(tasks.node_spec("n", "edge", lease=LONG), 0, [kind], 1),
        schedule_command(task_id, kind),
        tasks.unschedule_command(task_id),
        tasks.submit_command([detailed]),
        tasks.schedule_command(task_form.ScheduleSpec(detailed, 10**15, "all", "allow")),
        tasks.decline_command(task_id, token, "eve"),
        tasks.exchange_command("n", registration, 0, [], task_form.Wanted(1, 1, 1, (task_id,))),
        tasks.relay_command("shop", {past + 1: detailed}),
        tasks.submit_command([detailed._replace(group="g", on_failure=rng.choice(("open", "x")))]),
        tasks.limit_command(kind, 2),
        tasks.defer_command(task_id, token, 1),
        tasks.append_log_command(task_id, token, 0, b"eve\n"),
        quota_command(2**20, None),
    ]
    queries = [
        tasks.get_query(task_id),
        tasks.list_query(kind=rng.choice(("", kind)), node=rng.choice(("", "n"))),
        tasks.nodes_query(),
        tasks.backlog_query(),
        tasks.schedules_query(),
        tasks.stats_query(),
        tasks.explain_query(task_id),
        tasks.watch_query("everything", "", past),
        tasks.watch_query("task", task_id, past),
        tasks.watch_query("node", "n", past),
        tasks.work_query("n", registration),
        tasks.get_query(task_id, detailed=True),
        tasks.next_claims_query("n", registration, 0),
        tasks.full_get_query(task_id),
        tasks.list_query(kind=rng.choice(("", kind)), group=rng.choice(("", "g"))),
        tasks.limits_query(),
        tasks.read_log_query(task_id, 0),
        tasks.watch_log_query(task_id, 0, past),
        request(1, QUOTA),
    ]
    return commands, queries


def seen(world: World, machine: str, query: bytes) -> object:
    executor = world.cluster.executor
    status, data = executor.query(machine, query, "eve")
    if status is Status.DONE and (machine, kind_of(query)) in COUNTS:
        data = b""
    return status, data, executor.watch(machine, query, "eve")


def check_command(world: World, machine: str, command: bytes) -> object:
    before = world.outside_the_grants()
    result = world.cluster.attempt("eve", machine, command)
    after = world.outside_the_grants()
    for what, value in before.items():
        if what[0] == "attached":  # she may delete or detach her own keys, but may add none
            assert after.get(what, set()) <= value, command
        else:
            assert after.get(what, value if what == ("lease", 1) else None) == value, command
    assert all(what in before for what in after if what[0] == "key"), command
    return result


def run(profile: str, seed: int, feature: int) -> None:
    worlds, rng = [World(profile, secret, feature) for secret in (0, 1)], Random(seed)
    for _ in range(40):
        step = rng.random()
        for world in worlds:
            world.others_write(Random(step))
            world.others_work(Random(-1 - step))
            if feature >= FEATURE_KV:
                world.others_write_any_key(Random(1 + step))
        revision = worlds[0].store._store.revision
        groups = [("config", config_requests(rng, revision), 2)]
        groups.append(("jobs", task_requests(rng, worlds[0]), 2))
        if feature >= FEATURE_KV:
            groups.append(("config", kv_requests(rng, revision), 8))
        for machine, (commands, queries), count in groups:
            for query in queries:
                first, second = (seen(world, machine, query) for world in worlds)
                assert first == second, query
            for command in rng.sample(commands, count):
                first, second = (check_command(world, machine, command) for world in worlds)
                assert first == second, command


@pytest.mark.slow
@pytest.mark.parametrize(
    ("feature", "seeds"),
    [
        (6, range(3)),
        (FEATURE_KV, range(1)),
        (FEATURE_SCHEDULER, range(2)),
        (FEATURE_TASK_ISOLATION, range(2)),
        (FEATURE, range(4)),
        pytest.param(6, range(3, 15), marks=pytest.mark.slow),
        pytest.param(FEATURE_KV, range(1, 5), marks=pytest.mark.slow),
    ],
)
@pytest.mark.parametrize("profile", PROFILES)
def test_user_neither_sees_nor_changes_state_outside_their_grants(profile, feature, seeds) -> None:
    for seed in seeds:
        run(profile, seed, feature)


def test_generated_requests_cover_every_command_and_query() -> None:
    store, log, rng = EdgeConfig(), TaskLog(), Random(0)
    commands, queries = (set(map(kind_of, part)) for part in config_requests(rng, 0))
    assert commands == {*store._command_handlers, *store._calendar_handlers}
    assert queries == {*store._query_handlers, config_form.WATCH}
    every_command, every_query = (set(map(kind_of, part)) for part in kv_requests(rng, 0))
    assert every_command == {*commands, *kv_form.COMMAND_KINDS}
    assert every_query == {*queries, *kv_form.QUERY_KINDS}
    drawn = task_requests(rng, World("site", 0))
    commands, queries = ({each[2] for each in part} for part in drawn)
    assert commands == {*log._commands, QUOTA}
    watches = task_form.WATCH, task_form.WATCH_LOG, task_form.NEXT_CLAIMS
    assert queries == {*log._queries._queries, *watches, QUOTA}

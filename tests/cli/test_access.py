"""``paxos access`` on real processes: a client can do exactly what it was granted."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
import trio
from click.testing import Result
from trio.testing import trio_test

from paxos import Grant, open_client, open_node
from paxos.cli.options import CONFIG_ENV_VAR
from paxos.cluster import bootstrap_cluster, dump
from paxos.core.serving import screening
from paxos.testing.processes import free_base_port
from tests.cli.replicas import Replicas, json_lines, paxos, replicas
from tests.waiting import wait_until

TASK_LOG = "statemachines.task_log:TaskLog"


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Replicas]:
    """A cluster in which only admin has permissions."""
    directory = tmp_path_factory.mktemp("rights") / "cluster"
    with replicas(directory, "tcp", 3, "segments", "--secure") as cluster:
        cluster.keep_leader_stable()
        cluster.start(*cluster.nodes)
        cluster.leader()
        begun = cluster("access", "grant", "admin", "administer")
        assert "granted: role:node administer" in begun.output
        assert "paxos access revoke everyone" in begun.output
        assert cluster("config", "put", "site-7/fps", "25").exit_code == 0
        assert cluster("access", "revoke", "everyone").exit_code == 0
        yield cluster


def issue_client(cluster: Replicas, name: str, directory: Path) -> dict[str, str]:
    """Issue a client certificate and return the environment that uses it."""
    assert cluster("cert", "issue", "client", name, str(directory)).exit_code == 0
    return {CONFIG_ENV_VAR: str(directory / "cluster.toml")}


@pytest.mark.slow
def test_grant_and_explain_accept_a_path_with_a_leading_slash(secure: Replicas) -> None:
    def explain(key: str) -> str:
        return secure("access", "explain", "pg", "write", key).output.strip()

    assert secure("access", "grant", "pg", "write", "/service/pg/").exit_code == 0
    assert explain("/service/pg//leader") == "yes: pg write /service/pg --machine config"
    assert explain("service/pg") == "no: paxos access grant pg write service/pg would allow it"
    assert explain("/service//pg") == "no: paxos access grant pg write /service would allow it"
    assert explain("//service") == "no: paxos access grant pg write would allow it"
    assert secure("access", "revoke", "pg", "write", "/service/pg").exit_code == 0


def test_grant_and_explain_accept_impersonation_of_users_but_not_nodes(secure: Replicas) -> None:
    assert secure("access", "grant", "gw", "impersonate", "everyone").exit_code == 0
    allowed = secure("access", "explain", "gw", "impersonate", "bob")
    assert allowed.output == "yes: gw impersonate everyone\n"
    assert secure("access", "explain", "gw", "impersonate", "admin").exit_code == 1
    for verb in ("grant", "explain"):
        refused = secure("access", verb, "gw", "impersonate", "node 1")
        assert "cannot impersonate a node" in refused.output
    assert secure("access", "revoke", "gw").exit_code == 0


@pytest.mark.slow
def test_client_is_limited_to_its_granted_permissions(secure: Replicas, tmp_path: Path) -> None:
    alice = issue_client(secure, "alice", tmp_path / "alice")
    nothing = paxos("config", "put", "site-7/fps", "30", env=alice)
    assert nothing.exit_code == 1
    assert "alice has no rights in this cluster" in nothing.output
    assert "grant alice read\n" not in nothing.output, "that would let her read everything"
    assert secure("access", "grant", "alice", "read,write", "site-7/").exit_code == 0
    assert paxos("config", "put", "site-7/fps", "30", env=alice).exit_code == 0
    assert paxos("config", "list", "site-7/", env=alice).exit_code == 0
    beside = paxos("config", "put", "site-70/fps", "30", env=alice)
    assert beside.exit_code == 1
    assert "not allowed: alice may not write site-70/fps in config" in beside.output
    assert "An administrator can allow it: paxos access grant alice write site-70/fps" in (
        beside.output
    )
    why = "alice may not write site-70/fps"
    wait_until(lambda: all(why in secure.log(node) for node in secure.nodes), "nodes log it")
    assert paxos("backup", str(tmp_path / "b"), env=alice).exit_code == 1
    assert not (tmp_path / "b").exists()


def test_grant_with_wildcard_name_list_or_unknown_state_machine_is_rejected(
    secure: Replicas,
) -> None:
    for words, why in [
        (("bob", "read", "site-7/*"), "no wildcards"),
        (("bob,eve", "read"), "WHO is one name"),
        (("bob", "read", "--machine", "confg"), "no state machine 'confg': choose from config"),
    ]:
        refused = secure("access", "grant", *words)
        assert (refused.exit_code, why in refused.output) == (2, True), refused.output


def test_key_grant_does_not_cover_tasks_and_error_suggests_the_task_grant(
    secure: Replicas, tmp_path: Path
) -> None:
    dana = issue_client(secure, "dana", tmp_path / "dana")
    assert secure("access", "grant", "dana", "read", "site-7").exit_code == 0
    denied = paxos("task", "list", "--kind", "site-7", env=dana)
    assert denied.exit_code == 1
    advice = denied.output.partition("allow it: paxos ")[2].split()
    assert advice[-2:] == ["--machine", "tasks"]
    assert secure(*advice).exit_code == 0
    assert paxos("task", "list", "--kind", "site-7", env=dana).exit_code == 0


def test_refused_task_limit_names_the_permission_that_it_needs(
    secure: Replicas, tmp_path: Path
) -> None:
    erin = issue_client(secure, "erin", tmp_path / "erin")
    granted = secure("access", "grant", "erin", "submit", "resize", "--machine", "tasks")
    assert granted.exit_code == 0
    denied = paxos("task", "limit", "resize", "--rate", "5", env=erin)
    assert denied.exit_code == 1
    assert "erin may not administer" in denied.output


@pytest.mark.parametrize("right", ["read", "submit"])
def test_grant_refuses_a_path_with_an_empty_machine(secure: Replicas, right: str) -> None:
    refused = secure("access", "grant", "fay", right, "site-7", "--machine", "")
    assert refused.exit_code == 2
    assert "would apply to every state machine" in refused.output


@pytest.mark.slow
@trio_test
async def test_unscoped_grant_of_an_earlier_release_is_reported_until_it_is_revoked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = bootstrap_cluster(
        tmp_path / "cluster",
        replicas=1,
        machines={"config": "statemachines.edge_config:EdgeConfig", "tasks": TASK_LOG},
        base_port=free_base_port(1),
        secure=True,
    )
    monkeypatch.setattr(screening, "unscoped_grant_error", lambda _: "")

    async def run(*arguments: str, config: Path = file.path) -> Result:
        env = {CONFIG_ENV_VAR: str(config)}
        return await trio.to_thread.run_sync(partial(paxos, *arguments, env=env))

    async with open_node(file, 1), open_client(file) as client:
        old = [Grant(who, "read", "", "site-7") for who in ("fay", "gil")]
        await client.access.grant(Grant("admin", "administer"), *old)
        assert "fay read site-7" in (await run("status")).output
        assert (await run("cert", "issue", "client", "fay", str(tmp_path / "fay"))).exit_code == 0
        own = await run("status", config=tmp_path / "fay" / "cluster.toml")
        assert (own.exit_code, "grants" in own.output) == (0, False)
        for who in ("fay", "gil"):
            assert (await run("access", "grant", who, "read", "site-7")).exit_code == 0
        assert (
            await run("access", "revoke", "fay", "read", "site-7", "--machine", "")
        ).exit_code == 0
        assert (await run("access", "revoke", "gil", "read", "site-7")).exit_code == 0
        assert "grants" not in (await run("status")).output
        assert (await run("access", "explain", "fay", "read", "site-7")).exit_code == 0
        assert (await run("access", "explain", "gil", "read", "site-7")).exit_code == 1


def test_revocation_takes_effect_immediately(secure: Replicas, tmp_path: Path) -> None:
    eve = issue_client(secure, "eve", tmp_path / "eve")
    assert secure("access", "grant", "group:readers", "read").exit_code == 0
    assert secure("access", "grant", "eve", "member", "readers").exit_code == 0
    assert paxos("config", "get", "site-7/fps", env=eve).exit_code == 0
    assert secure("access", "revoke", "eve").exit_code == 0
    assert paxos("config", "get", "site-7/fps", env=eve).exit_code == 1
    again = secure("access", "revoke", "eve")
    assert "eve has no grants" in again.output


@pytest.mark.slow
def test_grants_are_listed_explained_and_logged_with_their_author(
    secure: Replicas, tmp_path: Path
) -> None:
    bob = issue_client(secure, "bob", tmp_path / "bob")
    assert secure("access", "grant", "bob", "submit", "resize").exit_code == 0
    bobs = {"who": "bob", "right": "submit", "machine": "", "path": "resize"}
    assert bobs in json_lines(secure("access", "list", "--json"))
    assert json_lines(paxos("access", "list", "--mine", "--json", env=bob)) == [bobs]
    assert paxos("access", "list", env=bob).exit_code == 1
    asked = ("access", "explain", "bob", "read", "resize")
    assert secure(*asked, "--machine", "tasks").stdout == "yes: bob submit resize\n"
    assert secure(*asked, "--machine", "config").exit_code == secure(*asked).exit_code == 1
    assert paxos("access", "explain", "bob", "submit", "resize", env=bob).exit_code == 0
    denied = secure("access", "explain", "bob", "write", "a", "--json")
    assert denied.exit_code == 1
    assert json_lines(denied)[0]["allowed"] is False
    last = json_lines(secure("access", "log", "--json"))[-1]
    assert (last["by"], last["what"]) == ("admin", "grant bob submit resize")
    assert "admin  grant bob submit resize" in secure("access", "log").stdout


@pytest.mark.slow
def test_token_authenticates_a_client_until_revoked(
    secure: Replicas,
) -> None:
    made = secure("access", "token", "ci")
    assert made.exit_code == 0, made.output
    shown = {CONFIG_ENV_VAR: str(secure.config), "PAXOS_TOKEN": made.stdout}  # with its line end
    assert secure("access", "grant", "ci", "write", "builds").exit_code == 0

    def writes(key: str) -> Result:
        return paxos("config", "put", key, "1", "--timeout", "2s", env=shown)

    wait_until(lambda: writes("builds/7").exit_code == 0, "every replica knows the token")
    assert "ci may not write site-7/fps" in writes("site-7/fps").output
    assert made.stdout.strip() not in "".join(map(secure.log, secure.nodes))
    assert secure("access", "revoke", "ci").exit_code == 0
    assert writes("builds/7").exit_code in (1, 4)


def test_restore_lists_the_restored_grants(secure: Replicas, tmp_path: Path) -> None:
    backup = str(tmp_path / "b")
    assert secure("backup", backup).exit_code == 0
    more = ("--replicas", "1", "--base-port", str(free_base_port(1)))
    restored = paxos("restore", backup, str(tmp_path / "new"), *more)
    assert "restored these grants" in restored.output
    assert "    admin administer" in restored.output


def test_invalid_permission_or_path_exits_2(secure: Replicas) -> None:
    for arguments, told in (
        (("grant", "alice", "raed"), "there is no right 'raed'"),
        (("grant", "alice", "read", "a//b"), "segments between single slashes"),
        (("revoke", "alice", "administer", "a"), "is a right in the whole cluster"),
    ):
        refused = secure("access", *arguments)
        assert refused.exit_code == 2
        assert told in refused.output


@pytest.mark.slow
def test_access_on_a_plaintext_cluster_suggests_init_secure(tmp_path: Path) -> None:
    with replicas(tmp_path / "c", count=1) as cluster:
        cluster.start(1)
        refused = cluster("access", "list")
        assert refused.exit_code == 1
        assert "cannot identify this client" in refused.output
        assert "paxos cert init" in refused.output


@pytest.mark.slow
def test_worker_certificate_cannot_administer_a_cluster_without_an_acl(tmp_path: Path) -> None:
    with replicas(tmp_path / "cluster", "tcp", 1, "segments", "--secure") as cluster:
        cluster.start(1)
        assert cluster("cert", "issue", "worker", "resizer", str(tmp_path / "w")).exit_code == 0
        worker = {CONFIG_ENV_VAR: str(tmp_path / "w" / "cluster.toml")}
        assert paxos("config", "put", "jobs/1", "done", env=worker).exit_code == 0
        for command in (
            ("backup", str(tmp_path / "all.backup")),
            ("access", "grant", "resizer", "administer"),
            ("policy", "--archive", str(tmp_path / "archive")),
            ("snapshot", "--purge"),
            ("quota", "--state", "1GiB"),
            ("config", "compact", "1"),
        ):
            denied = paxos(*command, env=worker)
            assert denied.exit_code == 1, denied.output
            assert "role administrator" in " ".join(denied.output.split()), command
        assert cluster("quota", "--state", "1GiB").exit_code == 0


@pytest.mark.slow
@trio_test
async def test_first_grant_below_level_13_must_name_its_author_and_sites_are_refused(
    tmp_path: Path,
) -> None:
    file = bootstrap_cluster(
        tmp_path / "cluster",
        replicas=1,
        machines={"config": "statemachines.edge_config:EdgeConfig"},
        base_port=free_base_port(1),
        secure=True,
    )
    file = replace(file, feature=12)
    file.path.write_text(dump(file))

    async def run(*arguments: str) -> str:
        env = {CONFIG_ENV_VAR: str(file.path)}
        return (await trio.to_thread.run_sync(partial(paxos, *arguments, env=env))).output

    async with open_node(file, 1):
        assert "paxos upgrade" in await run("site", "add", "site-7")
        assert "paxos access grant admin administer" in await run("access", "token", "ci")
        begun = await run("access", "grant", "admin", "administer")
        assert '"node any" administer' in begun
        assert "role:" not in begun


@pytest.mark.slow
@trio_test
async def test_token_has_the_grants_of_everyone_with_a_warning_until_the_raise(
    tmp_path: Path,
) -> None:
    file = bootstrap_cluster(
        tmp_path / "cluster",
        replicas=1,
        machines={"config": "statemachines.edge_config:EdgeConfig"},
        base_port=free_base_port(1),
        secure=True,
    )
    file = replace(file, feature=12)
    file.path.write_text(dump(file))

    async def run(*arguments: str, token: str = "") -> Result:
        env = {CONFIG_ENV_VAR: str(file.path)} | ({"PAXOS_TOKEN": token} if token else {})
        return await trio.to_thread.run_sync(partial(paxos, *arguments, env=env))

    async with open_node(file, 1):
        begun = await run("access", "grant", "admin", "administer")
        created = await run("access", "token", "ci")
        token = created.stdout.strip()
        assert (await run("config", "put", "db/password", "x", token=token)).exit_code == 0

        assert (await run("upgrade")).exit_code == 0
        denied = await run("config", "get", "db/password", "--level", "local", token=token)
        assert "not allowed" in denied.output
        assert (await run("access", "token", "web")).stderr == ""

        assert "every certificate and token still has" in begun.stderr
        assert "also has the grants of everyone" in created.stderr


@pytest.mark.slow
@trio_test
async def test_upgrade_reports_that_it_could_not_end_the_grants_of_everyone(tmp_path, monkeypatch):
    file = bootstrap_cluster(
        tmp_path / "cluster", replicas=1, machines={"tasks": TASK_LOG}, base_port=free_base_port(1)
    )
    file = replace(file, feature=12)
    file.path.write_text(dump(file))
    monkeypatch.setattr("paxos.cli.cluster.upgrade.PURGE_MACHINE", "missing")

    async with open_node(file, 1):
        upgrade = partial(paxos, "upgrade", env={CONFIG_ENV_VAR: str(file.path)})
        result = await trio.to_thread.run_sync(upgrade)

    assert result.exit_code == 0
    assert "raised from feature level 12" in result.output
    assert "until the next write: no state machine is named 'missing'" in result.output


def test_explain_says_that_a_certificate_may_do_more_than_the_token_of_its_name(
    secure: Replicas, tmp_path: Path
) -> None:
    gil = issue_client(secure, "gil", tmp_path / "gil")
    assert secure("access", "token", "gil").exit_code == 0
    assert secure("access", "grant", "everyone", "read", "site-7").exit_code == 0
    try:
        assert paxos("config", "get", "site-7/fps", env=gil).exit_code == 0
        explained = secure("access", "explain", "gil", "read", "site-7/fps")
        assert explained.exit_code == 1
        assert "a certificate with that name is allowed: everyone read" in explained.stderr
        assert secure("access", "explain", "gil", "write", "site-7/fps").stderr == ""
    finally:
        assert secure("access", "revoke", "everyone").exit_code == 0

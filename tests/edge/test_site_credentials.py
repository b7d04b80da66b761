"""``paxos site``, and edges and workers that have nothing but a credential or a token."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio
from click.testing import Result
from trio.testing import trio_test

import paxos
import transports
from paxos.core.errors import ConfigurationInvalid
from paxos.edge.credential import SiteCredential, parse_credential
from paxos.security.tokens import SITE_CREDENTIAL_VARIABLE, hash_token
from paxos.testing.processes import free_base_port
from tests.cli.replicas import json_lines
from tests.cli.replicas import paxos as run_command
from tests.edge.loopback import ANY_PORT
from tests.waiting import until

OLD, NEW = "0123456789abcdef" * 3, "fedcba9876543210" * 3
CREDENTIAL = SiteCredential("eu/site-7", ("tcp://127.0.0.1:1",), ("eu/site-7/",), "paxos-hidden")


class Cluster:
    """One embedded node, and an administrator's commands."""

    def __init__(self, directory: Path, scheme: str = "tcp", secret: str | None = OLD) -> None:
        self.directory, self.secret = directory, secret
        self.url = f"{scheme}://127.0.0.1:{free_base_port(1)}"

    def node(self) -> Any:
        data = self.directory / "node"
        return paxos.open_node(data=data, url=self.url, peers=[self.url], secret=self.secret)

    def edge(self, name: str, credential: str, **options: Any) -> Any:
        data = self.directory / name
        return paxos.open_edge(data=data, credential=credential, listen=ANY_PORT, **options)

    async def run(self, *arguments: str, token: str = "") -> Result:
        env = {"PAXOS_PEERS": self.url}
        if token or self.secret:
            env |= {"PAXOS_TOKEN": token} if token else {"PAXOS_SECRET": str(self.secret)}
        result = await trio.to_thread.run_sync(partial(run_command, *arguments, env=env))
        transports.set_default_credentials(None)  # a command sets them for its whole process
        return result

    async def must(self, *arguments: str, token: str = "") -> str:
        result = await self.run(*arguments, token=token)
        assert result.exit_code == 0, result.output
        return result.stdout.strip()


async def has(client: Any, key: str, value: object) -> None:
    async def check() -> bool:
        return bool((await client.config.get(key)).value == value)

    await until(check)


def test_credential_survives_its_encoding_and_hides_its_token() -> None:
    assert parse_credential(CREDENTIAL.encode()) == CREDENTIAL
    assert "hidden" not in repr(CREDENTIAL)


@pytest.mark.parametrize("text", ["", "paxos-abc", "é", CREDENTIAL.encode()[:-9]])
def test_damaged_credential_names_the_command_and_is_not_quoted(text: str) -> None:
    with pytest.raises(ConfigurationInvalid, match="paxos site add") as caught:
        parse_credential(text)
    assert CREDENTIAL.encode()[:30] not in str(caught.value)


def test_edge_without_credential_or_options_names_both() -> None:
    result = run_command("edge")
    assert result.exit_code == 2
    assert SITE_CREDENTIAL_VARIABLE in result.output and "--upstream" in result.output


@pytest.mark.parametrize(
    "arguments",
    [
        *([name] for name in (".schemas", ".rollouts", "defaults", "everyone", "a//b", "group:a")),
        *(["site-7", "--read", prefix] for prefix in ("", "/", "a/*")),
    ],
    ids=" ".join,
)
def test_site_add_refuses_reserved_names_and_unlimited_prefixes(arguments: list[str]) -> None:
    result = run_command("site", "add", *arguments, "--endpoints", "tcp://127.0.0.1:1")
    assert result.exit_code == 2, result.output


@pytest.mark.slow
@trio_test
async def test_site_add_refuses_names_that_are_taken(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    async with cluster.node():
        await cluster.must("site", "add", "eu/site-7")
        await cluster.must("access", "grant", "alice", "read")
        for name, reason in {
            "eu/site-7": "exists already",
            "eu": "overlaps",
            "eu/site-7/hall": "overlaps",
            "alice": "in use",
            "admin": "in use",
        }.items():
            refused = await cluster.run("site", "add", name)
            assert (refused.exit_code, refused.stdout) == (1, "")
            assert reason in refused.output
        await cluster.must("site", "add", "eu/site-70")
        assert "there is no site alice" in (await cluster.run("site", "remove", "alice")).output


@pytest.mark.slow
@trio_test
async def test_site_add_in_a_plaintext_cluster_names_the_secret(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, secret=None)
    async with cluster.node():
        refused = await cluster.run("site", "add", "site-7")
        assert refused.exit_code == 1
        assert "PAXOS_SECRET" in refused.output


@pytest.mark.slow
@pytest.mark.parametrize("scheme", ["tcp", "ws"])
@trio_test
async def test_site_gets_only_its_prefixes_survives_a_rotation_and_can_be_removed(
    tmp_path: Path, scheme: str
) -> None:
    cluster = Cluster(tmp_path, scheme)
    async with cluster.node() as node:
        await node.client.config.put("shared/codec", "av1")
        await node.client.config.put("db/password", "hunter2")
        credential = await cluster.must("site", "add", "site-7", "--read", "shared/")
        token = parse_credential(credential).token
        for denied in (
            ("config", "get", "db/password"),
            ("config", "put", "site-7/fps", "1"),
            ("config", "put", "site-8/.edge/reports/edges/x", "1"),
            ("task", "list"),
            ("access", "list"),
        ):
            assert "not allowed" in (await cluster.run(*denied, token=token)).output, denied
        assert (await cluster.run("status", "--timeout", "1", token=token)).exit_code
        async with cluster.edge("site-7", credential) as edge:
            assert (await edge.client.config.get("shared/codec")).value == "av1"
            await edge.client.config.put("site-7/fps", 30)

            async def has_reported() -> bool:
                keys = await cluster.must("config", "list", "site-7/.edge/")
                return "conflict" in keys and "reports/edges" in keys

            await until(has_reported)
            assert "site-7" in (await cluster.run("fleet")).output
            assert "site-7/fps" not in await cluster.must("config", "list", "site-7/f")

    cluster.secret = f"{NEW},{OLD}"
    async with cluster.node():
        pass
    cluster.secret = NEW
    async with cluster.node() as node, cluster.edge("site-7", credential) as edge:
        await node.client.config.put("shared/codec", "h265")
        await has(edge.client, "shared/codec", "h265")
        await cluster.must("site", "remove", "site-7")

        async def is_denied() -> bool:
            trouble = edge.status()["edge"]["trouble"]
            return bool(trouble and trouble["cause"] == "denied")

        await until(is_denied)
        grants = json_lines(await cluster.run("access", "list", "--json"))
        assert "site-7" not in {each["who"] for each in grants}
        assert token not in str(edge.status())
    for path in (tmp_path / "site-7").rglob("*"):
        for secret in (token, hash_token(token), credential):
            assert not path.is_file() or secret.encode() not in path.read_bytes()


@pytest.mark.slow
@trio_test
async def test_site_behind_a_relay_writes_what_it_was_granted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, via = Cluster(tmp_path), f"tcp://127.0.0.1:{free_base_port(1)}"
    async with cluster.node() as node:
        relay = await cluster.must("site", "add", "site-7")
        credential = await cluster.must("site", "add", "site-8", "--write", "site-8/")
        monkeypatch.setenv(SITE_CREDENTIAL_VARIABLE, credential)
        monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
        async with (
            cluster.edge("site-7", relay, pass_on=via),
            paxos.open_edge(via=via, listen=ANY_PORT) as edge,
            paxos.open_client(edge.url) as program,  # it has the variable too
        ):
            await program.config.put("site-8/fps", 30)
            await has(node.client, "site-8/fps", 30)
        assert (tmp_path / "paxos" / "edges" / "site-8").is_dir()


@pytest.mark.slow
@trio_test
async def test_token_alone_reaches_a_cluster_whose_secret_has_changed(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    async with cluster.node():
        token = await cluster.must("access", "token", "resizer")
        for request in ("get", "jobs/1"), ("put", "jobs/1", "early"):
            denied = await cluster.run("config", *request, token=token)
            assert "not allowed" in denied.output and "paxos access grant" in denied.output
        assert (await cluster.run("access", "explain", "resizer", "read")).exit_code == 1
        await cluster.must("access", "grant", "resizer", "write", "jobs")
    cluster.secret = NEW
    async with cluster.node() as node:
        await cluster.must("config", "put", "jobs/1", "done", token=token)
        denied = await cluster.run("backup", str(tmp_path / "all.backup"), token=token)
        assert "not allowed" in denied.output
        assert "not allowed" in (await cluster.run("config", "get", "jobs/1", token=token)).output
        await cluster.must("access", "revoke", "everyone")
        assert (await node.client.access.get_acl()).me == "node any", "nodes still administer"

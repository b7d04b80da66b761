"""Mutual TLS from one shared secret."""

import os

import pytest
import trio
from click.testing import CliRunner

import paxos
from paxos.cli.program import main
from paxos.cluster.bootstrap import bootstrap_cluster
from paxos.cluster.credentials import credentials_of
from paxos.cluster.machines import DEFAULT_MACHINES
from paxos.connect import with_tls_options
from paxos.formation.settings import read_settings
from paxos.peer_node import run_from_peers
from paxos.security.errors import CredentialsInvalid
from paxos.security.options import read_options
from paxos.security.secret import derive_authority, fingerprint, read_secrets
from paxos.service import StartOptions
from paxos.testing.processes import free_base_port
from tests.security.peer_nodes import nodes, peer_urls
from tests.waiting import until

OLD = "3f9a1c07b2e64d58a0c1e7f39b5d2a46"
NEW = "Zm9v+YmFy/9c2d81e07a5b43f6d9e8c1a0=="


def test_secret_always_derives_the_same_ca():
    """Otherwise the nodes of two releases could not connect."""
    (secret,) = read_secrets(OLD)
    assert fingerprint(secret) == "772e4232fa515744"
    certificate = derive_authority(secret).certificate
    assert derive_authority.__wrapped__(secret).certificate == certificate
    assert b"SxKZje8cLi0lYZZqWPVOXkZKIozICgkBbWCXybzQugIhANpocclMsbCqAkR/x0oA" in certificate
    assert derive_authority(*read_secrets(NEW)).certificate != certificate


@pytest.mark.parametrize(
    "content",
    [
        f"{OLD},{NEW}".encode(),
        f"{OLD}, {NEW}\n".encode(),
        f"\n{OLD}\r\n\r\n{NEW} \r\n".encode(),
        f"{OLD},\n{NEW}\n{OLD}".encode("utf-8-sig"),
        f"{OLD}\r\n{NEW}\r\n".encode("utf-16"),
    ],
)
def test_file_as_people_save_it_gives_the_same_secrets(tmp_path, monkeypatch, content):
    (tmp_path / "secret").write_bytes(content)
    monkeypatch.setenv("PAXOS_SECRET_FILE", str(tmp_path / "secret"))
    monkeypatch.setenv("PAXOS_SECRET", "")  # as a Compose file leaves it
    assert read_secrets() == (*read_secrets(OLD), *read_secrets(NEW))


@pytest.mark.parametrize(
    ("variables", "fact"),
    [
        ({"PAXOS_SECRET": ""}, "set but empty"),
        ({"PAXOS_SECRET_FILE": " "}, "set but empty"),
        ({"PAXOS_SECRET": OLD[:31]}, "31 characters"),
        ({"PAXOS_SECRET": f"{OLD},"}, "0 characters"),
        ({"PAXOS_SECRET": f'"{OLD}"'}, "quotes"),
        ({"PAXOS_SECRET": f"PAXOS_SECRET={OLD}"}, "variable's name"),
        ({"PAXOS_SECRET": "${THE_SECRET_THAT_THE_TEMPLATE_SHOULD_FILL_IN}"}, "bare secret"),
        ({"PAXOS_SECRET": f"{OLD} {NEW}"}, "spaces"),
        ({"PAXOS_SECRET": __file__}, "PAXOS_SECRET_FILE"),
        ({"PAXOS_SECRET": ",".join(f"{OLD}{n}" for n in range(5))}, "at most 4"),
        ({"PAXOS_SECRET_FILE": OLD}, "No such file"),
        ({"PAXOS_SECRET_FILE": "/dev/zero"}, "not a short text"),
        ({"PAXOS_SECRET_FILE": "/dev/null"}, "empty"),
        ({"PAXOS_SECRET": "/run/secrets/production/paxos/cluster"}, "PAXOS_SECRET_FILE"),
        ({"PAXOS_SECRET": "./private/a-file-that-is-not-mounted"}, "PAXOS_SECRET_FILE"),
        ({"PAXOS_SECRET": OLD, "PAXOS_SECRET_FILE": "x"}, "both set"),
    ],
)
def test_bad_secret_is_refused_and_never_quoted(monkeypatch, variables, fact):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    with pytest.raises(CredentialsInvalid, match=fact) as caught:
        read_options({})
    assert OLD[:16] not in str(caught.value)


@pytest.mark.parametrize("name", ["PAXOS_SECRETS", "PAXOS_SECERT", "PAXOS_CLUSTER_SECRET"])
def test_new_node_refuses_a_misspelled_variable_unless_it_has_a_secret(tmp_path, monkeypatch, name):
    monkeypatch.setenv(name, OLD)
    with pytest.raises(paxos.ConfigurationInvalid, match=f"{name} is not a setting"):
        read_settings(data=tmp_path, url="tcp://127.0.0.1:1")
    (tmp_path / "secret").write_text(NEW)
    monkeypatch.setenv("PAXOS_SECRET_FILE", str(tmp_path / "secret"))
    assert read_settings(data=tmp_path, url="tcp://127.0.0.1:1").misspelled == {}


def test_argument_overrides_a_certificate_which_overrides_the_variable(monkeypatch):
    monkeypatch.setenv("PAXOS_SECRET", OLD)
    assert read_options({}).secrets == read_secrets(OLD)
    monkeypatch.setenv("PAXOS_TLS_CERT", "bundle.pem")
    assert not read_options({}).secret
    assert read_options({"secret": NEW}).secrets == read_secrets(NEW)
    with pytest.raises(CredentialsInvalid, match="not both"):
        read_options({"secret": NEW, "tls_cert": "bundle.pem"})


@pytest.mark.parametrize("has_memfd", [True, False])
def test_process_issues_its_own_certificate_and_leaks_no_descriptor(monkeypatch, has_memfd):
    if not has_memfd:
        monkeypatch.delattr(os, "memfd_create", raising=False)
    file = with_tls_options((), {"secret": OLD})
    before = len(os.listdir("/dev/fd"))
    assert str(credentials_of(file)().own) == "administrator admin"
    assert str(credentials_of(file, 1)().own) == "node any"
    assert len(os.listdir("/dev/fd")) <= before
    assert repr(file.tls.secrets[0].seed) not in repr([file, credentials_of(file)().files])


async def refusal(urls, **options):
    async with paxos.open_client(urls, timeout=1, **options) as client:
        with pytest.raises(paxos.RequestRefused) as caught:
            await client.config.get("a")
    return str(caught.value)


@pytest.mark.slow
@pytest.mark.parametrize("scheme", ["tcp", "ws"])
async def test_only_the_secret_opens_a_cluster_and_no_file_has_it(tmp_path, scheme):
    urls = peer_urls(scheme)
    async with nodes(tmp_path, urls, lambda _: {"secret": OLD}) as wipe:
        async with paxos.open_client(urls, secret=f"{OLD},{NEW}", timeout=60) as client:
            await client.config.put("a", 1)
        assert "TLS" in await refusal(urls)
        assert "PAXOS_SECRET" in await refusal(urls, secret=NEW)
        successor = await wipe(0)
        assert (await successor.client.config.get("a")).value == 1
    stored = b"".join(path.read_bytes() for path in tmp_path.rglob("*") if path.is_file())
    assert b"secret = true" in stored
    assert OLD.encode() not in stored
    assert b"PRIVATE KEY" not in stored


@pytest.fixture(params=["peer list", "cluster file"])
def open_node(request, tmp_path):
    """Opens the same lone node again and again. It has the attribute ``url``."""
    port = free_base_port(1)
    url = f"tcp://127.0.0.1:{port}"
    if request.param == "cluster file":
        bootstrap_cluster(tmp_path, replicas=1, machines=DEFAULT_MACHINES, base_port=port)

    def start():
        if request.param == "cluster file":
            return paxos.open_node(tmp_path / "cluster.toml", 1)
        return paxos.open_node(data=tmp_path, url=url, peers=[])

    start.url = url
    return start


@pytest.mark.slow
async def test_node_accepts_plaintext_only_until_it_has_required_the_secret(open_node, monkeypatch):
    async def accepts_plaintext(**variables):
        with monkeypatch.context() as patch:
            for name, value in variables.items():
                patch.setenv(f"PAXOS_{name}", value)
            async with open_node() as node:
                await node.client.config.put("a", 1)
                patch.undo()
                try:
                    return bool(await paxos.node_status(open_node.url))
                except paxos.NoReplicaReachable as error:
                    assert "requires TLS" in str(error)
                    return False

    assert await accepts_plaintext()
    assert await accepts_plaintext(SECRET=OLD, PLAINTEXT="1")
    with pytest.raises(CredentialsInvalid, match="has run with a secret"):
        await accepts_plaintext(PLAINTEXT="1")
    assert await accepts_plaintext(SECRET=OLD, PLAINTEXT="1")
    assert not await accepts_plaintext(SECRET=OLD)
    assert not await accepts_plaintext(SECRET=OLD, PLAINTEXT="1")
    with pytest.raises(CredentialsInvalid, match="has run with a secret"):
        await accepts_plaintext()


@pytest.mark.slow
async def test_migration_to_certificates_does_not_reopen_a_node(tmp_path, monkeypatch):
    port = free_base_port(1)
    file = bootstrap_cluster(tmp_path, replicas=1, machines=DEFAULT_MACHINES, base_port=port)
    monkeypatch.setenv("PAXOS_SECRET", OLD)
    async with paxos.open_node(file.path, 1):
        pass
    options = ["cert", "init", "--config", str(file.path)]
    assert CliRunner().invoke(main, options, env={"PAXOS_SECRET": None}).exit_code == 0
    with pytest.raises(CredentialsInvalid, match="plain = true"):
        async with paxos.open_node(file.path, 1):
            pass
    file.path.write_text(file.path.read_text().replace("plain = true", ""))
    async with paxos.open_node(file.path, 1) as node:
        await node.client.config.put("a", 1)


@pytest.mark.slow
async def test_client_with_a_secret_never_falls_back(open_node, tmp_path, monkeypatch):
    async with open_node():
        monkeypatch.setenv("PAXOS_SECRET", OLD)
        monkeypatch.setenv("PAXOS_PLAINTEXT", "1")
        for target in ([open_node.url], tmp_path / "cluster.toml"):
            assert "TLS" in await refusal(target)


@pytest.mark.slow
async def test_node_with_another_secret_cannot_join(tmp_path, monkeypatch):
    urls, reasons = peer_urls(), []
    async with nodes(tmp_path, urls, lambda _: {"secret": OLD}), trio.open_nursery() as nursery:
        staging = read_settings(
            data=tmp_path / "staging", url=peer_urls(count=1)[0], peers=urls, secret=NEW
        )

        async def join():
            async with run_from_peers(staging, StartOptions(), reasons.append):
                pytest.fail("it has joined, or formed a cluster")

        nursery.start_soon(join)
        await until(lambda: any("PAXOS_SECRET" in each for each in reasons))
        monkeypatch.setenv("PAXOS_SECRET", OLD)
        assert len((await paxos.node_status(urls[0]))["configuration"]["members"]) == 3
        nursery.cancel_scope.cancel()


@pytest.mark.slow
async def test_development_node_and_embedded_edge_use_the_secret(tmp_path, monkeypatch):
    monkeypatch.setenv("PAXOS_SECRET", OLD)
    (url,) = peer_urls(count=1)
    async with paxos.open_node(data=tmp_path / "dev", url=url, dev=True) as node:
        await node.client.config.put("site/a", 1)
        edge = paxos.open_edge(url, tmp_path / "edge", scope=["site/"], listen="tcp://127.0.0.1:0")
        async with edge as site:
            assert (await site.client.config.get("site/a")).value == 1
        monkeypatch.delenv("PAXOS_SECRET")
        assert "requires TLS" in await refusal([url])


@pytest.mark.parametrize("option", ["--config", "--endpoints"])
def test_command_reports_a_bad_secret_as_a_usage_error(tmp_path, monkeypatch, option):
    file = bootstrap_cluster(tmp_path, replicas=1, machines=DEFAULT_MACHINES)
    monkeypatch.setenv("PAXOS_SECRET", "short")
    target = str(file.path) if option == "--config" else file.urls[1]
    result = CliRunner().invoke(main, ["status", option, target])
    assert result.exit_code == 2
    assert "openssl rand" in result.output


@pytest.mark.slow
@pytest.mark.parametrize("has_secret", [True, False])
async def test_backup_through_urls_replaces_its_cluster_only_at_its_url(
    tmp_path, monkeypatch, has_secret
):
    async def run(*words):
        result = await trio.to_thread.run_sync(CliRunner().invoke, main, list(map(str, words)))
        assert result.exit_code == 0, result.output
        return result.output

    if has_secret:
        monkeypatch.setenv("PAXOS_SECRET", OLD)
    url, other = peer_urls(count=2)
    async with paxos.open_node(data=tmp_path / "old", url=url, peers=[]) as node:
        await node.client.config.put("a", 1)
        await run("backup", tmp_path / "backup", "--endpoints", url)
    assert "it replaces" in await run("restore", tmp_path / "backup", tmp_path / "a", "--url", url)
    assert "is a copy" in await run("restore", tmp_path / "backup", tmp_path / "b", "--url", other)

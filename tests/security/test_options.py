"""Mutual TLS for nodes with a peer list and clients with URLs: a bundle, or an outside CA."""

import pytest
import trio
from click.testing import CliRunner

import paxos
import transports
from paxos.cli.cert.command import cert
from paxos.client.access import Access
from paxos.core.acl import Grant
from paxos.formation import probes
from paxos.formation.messages import Probe
from paxos.gateway.tls import load_gateway_tls
from paxos.net.peer_identity import Role
from paxos.runtime.network.direct_reads import local_acl_name
from paxos.security.authority import Authority
from paxos.security.errors import CredentialsInvalid
from paxos.security.options import read_options
from tests.security.external_ca import issue
from tests.security.peer_nodes import nodes, peer_urls


def paxos_cert(*arguments, status=0):
    result = CliRunner().invoke(cert, list(map(str, arguments)))
    assert result.exit_code == status, (result.output, result.exception)
    return result.output


@pytest.fixture
def ca(tmp_path):
    paxos_cert("init", "--shared", tmp_path / "ca")
    return tmp_path / "ca" / "tls"


@pytest.mark.slow
@pytest.mark.parametrize("scheme", ["tcp", "ws"])
def test_nodes_sharing_a_bundle_bootstrap_and_rejoin_with_acls_enabled(tmp_path, ca, scheme):
    urls = peer_urls(scheme)

    async def main():
        async with (
            nodes(tmp_path, urls, lambda _: {"tls_cert": ca / "node-any.pem"}) as wipe,
            paxos.open_client(urls, tls_cert=ca / "administrator-admin.pem") as admin,
        ):
            await admin.config.put("a", 1)
            await Access(admin).grant(Grant("admin", "administer"), Grant("node any", "administer"))
            node = await wipe(2)
            assert node.id == 4
            for _ in range(3):  # the later reads skip the connection, and need the same name
                assert (await node.client.config.get("a", max_age=30)).value == 1
            assert local_acl_name(node.id, node.url) == "node any"

    trio.run(main)
    assert not transports.has_default_credentials()


@pytest.mark.slow
def test_nodes_with_certificates_of_an_external_ca_admit_only_mapped_names(tmp_path):
    root, urls = issue("Company CA", ca=True), peer_urls("tls")
    (tmp_path / "ca.crt").write_bytes(root.pem)
    names = "*.shop.svc=node any, app.svc=client"

    def options(name):
        path = issue(name, root).write(tmp_path / f"{name}.pem")
        return {"tls_cert": path, "tls_ca": tmp_path / "ca.crt", "tls_names": names}

    async def main():
        async with nodes(tmp_path, urls, lambda index: options(f"shop-{index}.shop.svc")) as wipe:
            async with paxos.open_client(urls, **options("app.svc")) as client:
                await client.config.put("a", 1)
            assert (await (await wipe(0)).client.config.get("a")).value == 1
            async with paxos.open_client(urls, timeout=2, **options("other.svc")) as client:
                with pytest.raises(
                    paxos.NoReplicaReachable, match=r"other\.svc.*maps to an identity"
                ):
                    await client.config.get("a")

    trio.run(main)


@pytest.mark.slow
def test_connections_require_the_same_ca_and_probes_require_a_node_or_an_administrator(
    tmp_path, ca, monkeypatch
):
    urls = peer_urls(count=1)
    paxos_cert("init", "--shared", tmp_path / "other")
    paxos_cert("issue", "worker", "w", ca.parent, "--shared", ca.parent)

    async def probe_with(bundle):
        monkeypatch.setenv("PAXOS_TLS_CERT", str(bundle))
        transport_for = paxos.connect.transports_for(urls, transports.transport_for)
        return await probes.probe(urls[0], transport_for, Probe())

    async def main():
        async with nodes(tmp_path, urls, lambda _: {"tls_cert": ca / "node-any.pem"}):
            async with paxos.open_client(urls, timeout=1) as plaintext:
                with pytest.raises(paxos.NoReplicaReachable, match="requires TLS"):
                    await plaintext.config.get("a")
            assert (await probe_with(ca / "node-any.pem")).url == urls[0]
            assert "not a node" in await probe_with(ca / "worker-w.pem")
            assert (await probe_with(ca / "administrator-admin.pem")).url == urls[0]
            assert (await paxos.node_status(urls[0]))["node"] == 1
            assert "certificate" in await probe_with(tmp_path / "other/tls/node-any.pem")

    trio.run(main)


@pytest.mark.slow
def test_restart_without_the_options_still_uses_tls(tmp_path, ca):
    (url,) = peer_urls(count=1)
    paxos.blocking.open_node(data=tmp_path / "d", url=url, tls_cert=ca / "node-any.pem").close()
    with paxos.blocking.open_node(data=tmp_path / "d", url=url) as node:
        assert node.url.startswith("tls://")


@pytest.mark.slow
def test_shared_ca_issues_renews_and_revokes_bundles(tmp_path, ca):
    (url,), shared = peer_urls(count=1), ("--shared", ca.parent)
    paxos_cert("issue", "client", "ann", tmp_path / "ann", *shared)
    before = (ca / "node-any.pem").read_bytes()
    assert "node any" in paxos_cert("renew", *shared)
    assert (ca / "node-any.pem").read_bytes() != before
    paxos_cert("init", "--shared", tmp_path / "other")
    paxos_cert("issue", "client", "ann", tmp_path / "other", "--shared", tmp_path / "other")
    revoke = ("revoke", "client", "ann", "--endpoints", url)
    with paxos.blocking.open_node(data=tmp_path / "d", url=url, tls_cert=ca / "node-any.pem"):
        # The cluster of another CA would commit the revocation to no effect.
        assert "revoked: client" not in paxos_cert(
            *revoke, "--shared", tmp_path / "other", status=4
        )
        # As an earlier release left it: in the CA's list, which no node reads.
        Authority(ca.parent, "any").revoke(Role.CLIENT, "ann")
        assert "revoked: client ann" in paxos_cert(*revoke, *shared)
        assert "revoked" in paxos_cert("list", *shared)
        with (
            paxos.blocking.open_client(url, tls_cert=tmp_path / "ann/tls/client-ann.pem") as client,
            pytest.raises(paxos.ConnectionDenied, match="revoked"),
        ):
            client.config.get("a")


def test_existing_ca_is_not_overwritten(ca):
    key = (ca / "authority.key").read_bytes()
    assert CliRunner().invoke(cert, ["init", "--shared", str(ca.parent)]).exit_code
    assert (ca / "authority.key").read_bytes() == key


def test_gateway_uses_tls_from_the_environment_despite_plaintext_urls(ca, monkeypatch):
    paxos_cert("issue", "gateway", "gw", ca.parent, "--shared", ca.parent)
    monkeypatch.setenv("PAXOS_TLS_CERT", str(ca / "gateway-gw.pem"))
    assert load_gateway_tls(["tcp://127.0.0.1:1"]).own.name == "gw"


@pytest.mark.parametrize(
    ("options", "error", "message"),
    [
        ({"tls_ca": "ca.pem"}, CredentialsInvalid, "tls_cert .* is missing"),
        ({"tls_cert": "a", "tls_names": "a=node any"}, CredentialsInvalid, "needs tls_ca"),
        ({"tls_cert": "a", "tls_ca": "b", "tls_names": "a"}, CredentialsInvalid, "NAME=IDENTITY"),
        ({"tls_cert": "a", "tls_ca": "b", "tls_names": "a=node"}, CredentialsInvalid, "node any"),
        ({"tls_certificate": "a"}, TypeError, "tls_certificate"),
    ],
)
def test_invalid_tls_options_error_suggests_a_fix(options, error, message):
    with pytest.raises(error, match=message):
        read_options(options)


def test_certificate_without_a_bundled_ca_requires_tls_ca(tmp_path):
    path = issue("app", issue("Company CA", ca=True)).write(tmp_path / "app.pem")
    with pytest.raises(CredentialsInvalid, match="tls_ca"):
        paxos.blocking.open_client("tcp://127.0.0.1:1", tls_cert=path)


def test_misspelled_keyword_argument_is_rejected_even_if_its_value_is_none():
    with pytest.raises(TypeError, match="timout"):
        paxos.blocking.open_client("tcp://127.0.0.1:1", timout=None)

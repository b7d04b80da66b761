"""``paxos cert`` with the secret as its CA, through a rotation and a restore."""

import re

import pytest

from paxos.security.certificates import read_san_hosts
from paxos.security.secret import fingerprint, read_secrets
from tests.security.secret_cluster import NEW, OLD, SecretCluster
from tests.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(tmp_path):
    return SecretCluster(tmp_path)


def wait_for_outdated(cluster, *names):
    wait_until(lambda: cluster.status()["policy"]["outdated_certificates"] == [*names], str(names))


def states(cluster):
    return [(each["name"], each["state"]) for each in cluster.json("cert", "list")]


def test_certificate_is_one_private_bundle_and_can_be_revoked_after_a_restore(cluster, tmp_path):
    bundle = tmp_path / "out/tls/client-shop.pem"
    with cluster.running(OLD):
        cluster.run("cert", "issue", "client", "shop", tmp_path / "out")
        assert [each for each in (tmp_path / "out").rglob("*") if each.is_file()] == [bundle]
        assert bundle.stat().st_mode & 0o777 == 0o600
        assert "the secret" in cluster.run("cert", "issue", "node", "2", tmp_path, status=2)
        cluster.run("backup", tmp_path / "backup")
    cluster.run("restore", tmp_path / "backup", tmp_path / "restored", "--url", cluster.url)
    with cluster.running(OLD, "restored"):
        assert cluster.admits(tls_cert=bundle)
        assert "revoked: client shop" in cluster.run("cert", "revoke", "client", "shop")
        assert not cluster.admits(tls_cert=bundle)
        assert states(cluster) == [("shop", "revoked")]
        cluster.run("cert", "revoke", "client", "shop", status=1)
        cluster.run("cert", "renew", "--in", tmp_path / "out", status=2)
        assert "rotate" in cluster.run("cert", "revoke", "administrator", "admin", status=1)


@pytest.mark.parametrize(
    ("table", "variables"),
    [("", {}), ("secret = true", {}), ("secret = true\nplain = true", {"PAXOS_SECRET": None})],
)
def test_certificate_replaces_the_secret_for_a_cluster_file_too(
    cluster, tmp_path, table, variables
):
    with cluster.running(OLD):
        cluster.run("cert", "issue", "worker", "press", tmp_path)
        text = (tmp_path / "data/cluster.toml").read_text()
        file = tmp_path / "client.toml"
        file.write_text(text.replace("[tls]\nsecret = true", table and f"[tls]\n{table}"))
        variables = variables | {"PAXOS_TLS_CERT": str(tmp_path / "tls/worker-press.pem")}
        cluster.run("config", "put", "a", "1", "--config", file, **variables)
        output = cluster.run("access", "token", "ci", "--config", file, status=1, **variables)
        assert "press may not administer" in output


def test_token_uses_tls_with_the_file_of_a_migrating_node(cluster, tmp_path):
    with cluster.running(OLD):
        token = re.search(r"paxos-\S{43}", cluster.run("access", "token", "ci"))[0]
        cluster.run("access", "grant", "ci", "read")
        text = (tmp_path / "data/cluster.toml").read_text()
        file = tmp_path / "client.toml"
        file.write_text(text.replace("secret = true", "secret = true\nplain = true"))
        cluster.run("config", "list", "--config", file, PAXOS_SECRET=None, PAXOS_TOKEN=token)


def test_rotation_names_each_certificate_and_a_renewed_one_survives(cluster, tmp_path):
    first, renewed = (tmp_path / each / "tls/gateway-gw.pem" for each in ("first", "renewed"))
    with cluster.running(OLD):
        cluster.run("cert", "issue", "gateway", "gw", tmp_path / "first", "--host", "gw.example")
        cluster.run("cert", "issue", "client", "late", tmp_path / "late")
        assert "renew" not in cluster.run("status", "--check")
    with cluster.running(f"{OLD},{NEW}") as logs:
        wait_for_outdated(cluster, "client late", "gateway gw")
        fingerprints = list(map(fingerprint, read_secrets(cluster.secret)))
        assert cluster.status()["certificate"]["secrets"] == fingerprints
        report = cluster.run("status", "--check", status=1)
        assert "`paxos cert renew gateway gw --in DIR`" in report
        assert f"{','.join(fingerprints)} on node 1" in report
        assert {e.get("certificate") for e in logs} == {None, "gateway gw", "client late"}
        renew = ("cert", "renew", "gateway", "gw", "--in", tmp_path / "renewed")
        assert "both secrets" in cluster.run(*renew, status=1, PAXOS_SECRET=OLD)
        cluster.run(*renew)
        assert read_san_hosts(renewed.read_bytes()) == ["gw.example"]
        wait_for_outdated(cluster, "client late")
        assert states(cluster) == [("gw", "outdated"), ("late", "outdated"), ("gw", "counts")]
        assert cluster.admits(tls_cert=first)
        assert cluster.admits(tls_cert=renewed)
    with cluster.running(f"{NEW},{OLD}"):
        wait_for_outdated(cluster, "client late")
        cluster.run("cert", "renew", "--in", tmp_path / "late")
        wait_for_outdated(cluster)
        cluster.run("status", "--check")
        assert cluster.admits(tls_cert=renewed)
    with cluster.running(NEW):
        assert cluster.admits(tls_cert=renewed)
        assert cluster.admits(tls_cert=tmp_path / "late/tls/client-late.pem")
        assert not cluster.admits(tls_cert=first, tls_ca=renewed)
        assert [state for _, state in states(cluster)] == ["cut off"] * 2 + ["counts"] * 2


def test_first_certificate_waits_for_the_end_of_a_rotation(cluster, tmp_path):
    with cluster.running(f"{OLD},{NEW}"):
        refusal = cluster.run("cert", "issue", "client", "shop", tmp_path / "out", status=1)
        assert "Finish the rotation" in refusal
        assert not (tmp_path / "out").exists()

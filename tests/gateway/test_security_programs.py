"""etcdctl and curl against a gateway of a secure cluster, set up from the command line."""

from __future__ import annotations

import json
import shutil
import subprocess
from types import SimpleNamespace

import pytest

from tests.cli.replicas import replicas
from tests.gateway.programs import TIMEOUT_S, environment, gateway, read_line, require, running

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """Alice has a certificate and /a. Bob has a token and /b."""
    require("etcdctl")
    directory = tmp_path_factory.mktemp("secure")
    with replicas(directory / "cluster", "tcp", 3, "segments", "--secure") as cluster:
        cluster.keep_leader_stable()
        cluster.start(*cluster.nodes)
        for command in (
            f"cert issue gateway gw {directory}/gw",
            f"cert issue client alice {directory}/alice",
            "access grant admin administer",
            "access revoke everyone",
            "access grant gw impersonate alice",
            "access grant alice read,write,lease /a",
            "access grant bob read,write /b",
        ):
            done = cluster(*command.split())
            assert done.exit_code == 0, done.output
        token = cluster("access", "token", "bob").stdout.strip()
        authority = f"{directory}/alice/tls/authority.pem"
        certificate = f"{directory}/alice/tls/client-alice.pem"
        with gateway(directory / "gw" / "cluster.toml") as address:
            nobody = ["etcdctl", f"--endpoints=https://{address}", f"--cacert={authority}"]
            yield SimpleNamespace(
                cluster=cluster,
                nobody=nobody,
                alice=[*nobody, f"--cert={certificate}", f"--key={certificate}"],
                bob=[*nobody, f"--user=bob:{token}"],
                curl=["curl", "-sS", "--noproxy", "*", "--cacert", authority],
                url=f"https://localhost:{address.rpartition(':')[2]}",
                certificate=certificate,
                token=token,
            )


def output(command, *arguments):
    """Return standard output or, if the command fails, its last error line."""
    done = subprocess.run(
        [*command, *arguments], env=environment(), capture_output=True, text=True, timeout=TIMEOUT_S
    )
    return done.stderr.splitlines()[-1] if done.returncode else done.stdout.strip()


def test_etcdctl_users_have_their_own_grants(site):
    assert output(site.alice, "put", "/a/1", "x") == "OK"
    assert output(site.bob, "put", "/b/1", "y") == "OK"
    assert output(site.alice, "get", "/a/", "--prefix") == "/a/1\nx"
    assert output(site.alice, "lock", "/a/lock", "echo", "held") == "held"
    for user, command in [
        (site.alice, "get /b/1"),
        (site.alice, "lock /b/lock true"),
        (site.bob, "put /a/1 z"),
        (site.bob, "lease grant 60"),
    ]:
        assert "etcdserver: permission denied" in output(user, *command.split()), command
    assert "canceled" in output(site.bob, "watch", "/a/1")
    assert "user name is empty" in output(site.nobody, "get", "/a/1")
    assert "authentication failed" in output(site.nobody, "--user=bob:wrong", "get", "/b/1")
    assert "Unimplemented" in output(site.alice, "user", "list")


def test_etcdctl_watch_ends_when_its_token_is_revoked(site):
    token = site.cluster("access", "token", "carol").stdout.strip()
    assert site.cluster("access", "grant", "carol", "read", "/b").exit_code == 0
    assert output(site.bob, "put", "/b/watched", "1") == "OK"
    command = [*site.nobody, f"--user=carol:{token}", "watch", "/b/watched", "--rev=1"]
    with running(command, stderr=subprocess.DEVNULL) as watch:
        assert [read_line(watch) for _ in range(3)] == ["PUT", "/b/watched", "1"]
        assert site.cluster("access", "revoke", "carol").exit_code == 0
        assert output(site.bob, "put", "/b/watched", "2") == "OK"
        assert watch.wait(TIMEOUT_S) != 0
        assert watch.stdout.read() == b""


@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")
@pytest.mark.parametrize("version", [[], ["--http1.1"]], ids=["negotiated", "HTTP/1.1"])
def test_curl_authenticates_with_a_certificate_or_a_token(site, version):
    def post(route, body, *options):
        url = f"{site.url}/v3/{route}"
        return json.loads(output(site.curl, *version, *options, url, "-d", json.dumps(body)))

    alices = {"key": "L2EvMg=="}  # /a/2
    assert "header" in post("kv/range", alices, "--cert", site.certificate)
    token = post("auth/authenticate", {"name": "bob", "password": site.token})["token"]
    denied = post("kv/range", alices, "-H", f"Authorization: {token}")
    assert denied["error"] == "etcdserver: permission denied"

"""The ``[tls]`` table of a cluster file: round trip, validation and file paths."""

from __future__ import annotations

from dataclasses import fields, replace
from pathlib import Path

import pytest

import paxos
from paxos import cluster
from paxos.cluster import ClusterFile, ClusterFileInvalid
from paxos.security.authority import INITIAL_SETTINGS, joining_node_settings
from paxos.security.errors import CredentialsInvalid
from paxos.security.settings import KEY_DESCRIPTIONS, TlsSettings
from tests.docs.pages import ROOT

PATH = Path("somewhere/cluster.toml")
COMPANY = TlsSettings(
    authority="/etc/ca.pem",
    node_certificate="/etc/{node}.pem",
    node_key="/etc/{node}.key",
    certificate="/etc/client.pem",
    key="/etc/client.key",
    revoked="/etc/revoked",
    names={"db1.example.com": "node 1", "*.cameras.example.com": "client"},
)


def secured(settings: TlsSettings | None) -> ClusterFile:
    nodes = tuple(
        replace(node, url=f"tls://127.0.0.1:{7000 + node.id}")
        for node in paxos.memory_cluster(3).nodes
    )
    machines = {"config": "a.b:C"}
    return ClusterFile(PATH, "ab" * 16, nodes, machines, tls=settings)


@pytest.mark.parametrize("settings", [None, INITIAL_SETTINGS, COMPANY])
def test_tls_settings_round_trip(settings: TlsSettings | None) -> None:
    written = secured(settings)
    assert cluster.parse(cluster.dump(written), PATH) == written


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ('authorty = "a"', r"\[tls\]: unknown key 'authorty'"),
        ('certificate = "a"', "key 'authority' is missing"),
        ("authority = 1", "key 'authority' is 1; it must name a file"),
        ('authority = "a"\nnames = 1', "'names' must be a table"),
        ('authority = "a"\n[tls.names]\na = "king"', "name 'a' is 'king'; write \"node 3\""),
        ('authority = "a"\n[tls.names]\n"*" = "client"', r"at most one \*, and needs other"),
        ('authority = "a"\n[tls.names]\n"*a*" = "client"', r"at most one \*, and needs other"),
    ],
)
def test_invalid_tls_setting_error_identifies_the_key(text: str, why: str) -> None:
    with pytest.raises(ClusterFileInvalid, match=why):
        cluster.parse(cluster.dump(secured(None)) + f"[tls]\n{text}\n", PATH)


def test_certificate_paths_resolve_per_node_relative_to_the_cluster_file() -> None:
    node = INITIAL_SETTINGS.files(PATH, "c", 3)
    assert node.certificate == Path("somewhere/tls/node-3.pem")
    assert INITIAL_SETTINGS.files(PATH, "c", None).certificate.name == "administrator-admin.pem"
    assert COMPANY.files(PATH, "c", 2).key == Path("/etc/2.key")
    joined = joining_node_settings(INITIAL_SETTINGS, 4).files(PATH, "c", None)
    assert joined.certificate == Path("somewhere/tls/node-4.pem")
    with pytest.raises(CredentialsInvalid, match="key 'node_certificate' is missing"):
        TlsSettings("a").files(PATH, "c", 1)


def test_manual_documents_every_tls_key() -> None:
    page = (ROOT / "docs/reference/settings.md").read_text(encoding="utf-8")
    section = page.split("\n## `[tls]`\n")[1].split("\n## ")[0]
    assert {*KEY_DESCRIPTIONS, "secrets"} == {each.name for each in fields(TlsSettings)}
    assert [key for key in KEY_DESCRIPTIONS if f"`{key}`" not in section] == []

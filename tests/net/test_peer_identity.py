"""Mapping the names in a certificate to at most one identity."""

from __future__ import annotations

from typing import Any

import pytest

from paxos.net.peer_identity import (
    Identity,
    Role,
    check_name,
    identify,
    identity_uri,
    parse_identity,
)
from paxos.security.revocation import is_revoked

CLUSTER = "ab" * 16
NAMES = {
    "db1.example.com": "node 1",
    "*.cameras.example.com": "client",
    "anna@example.com": "administrator anna",
}


def certificate(*names: tuple[str, str], serial: str = "0A1B", common: str = "") -> dict[str, Any]:
    found: dict[str, Any] = {"notAfter": "Jan  5 09:34:43 2030 GMT", "serialNumber": serial}
    if names:
        found["subjectAltName"] = names
    if common:
        found["subject"] = ((("countryName", "CH"),), (("commonName", common),))
    return found


def identity_of(*names: tuple[str, str], common: str = "") -> Identity:
    return identify(certificate(*names, common=common), CLUSTER, NAMES)


def test_cluster_uri_in_a_certificate_gives_role_and_name() -> None:
    for role, name in ((Role.NODE, "3"), (Role.WORKER, "press-7"), (Role.ADMINISTRATOR, "anna")):
        who = identity_of(("URI", identity_uri(CLUSTER, role, name)))
        assert (who.role, who.name, who.fault) == (role, name, "")
        assert str(who) == f"{role.value} {name}"
        assert who.is_node(3) is (role is Role.NODE)
        assert not who.is_node(1)


@pytest.mark.parametrize(
    ("name", "said"),
    [
        (("DNS", "db1.example.com"), "node 1"),
        (("DNS", "DB1.Example.com"), "node 1"),
        (("DNS", "gate.cameras.example.com"), "client gate.cameras.example.com"),
        (("email", "anna@example.com"), "administrator anna"),
    ],
)
def test_external_ca_names_are_mapped_by_the_cluster_file(name: tuple[str, str], said: str) -> None:
    assert str(identity_of(name)) == said
    assert str(identity_of(common=name[1])) == said
    # The common name is used only if there is no alternative name.
    assert identity_of(("DNS", "other.example.com"), common=name[1]).fault


@pytest.mark.parametrize(
    ("names", "why"),
    [
        ((), "there is none"),
        ((("DNS", "db2.example.com"),), "no name in its certificate (db2.example.com)"),
        ((("DNS", "cameras.example.com"),), "no name in its certificate"),
        ((("URI", f"paxos://{CLUSTER}/king/1"),), "no name in its certificate"),
        ((("URI", f"paxos://{'cd' * 16}/node/1"),), f"to cluster {'cd' * 16}, not {CLUSTER}"),
        (
            (("DNS", "db1.example.com"), ("email", "anna@example.com")),
            "maps to node 1 and administrator anna",
        ),
    ],
)
def test_certificate_with_no_identity_or_two_is_rejected(
    names: tuple[tuple[str, str], ...], why: str
) -> None:
    who = identity_of(*names)
    assert why in who.fault
    assert who.role is None
    assert not who.is_node(1)


def test_revocation_check_normalizes_serial_numbers() -> None:
    shown = certificate(serial="0A1B")
    assert not is_revoked({"a1c": {frozenset()}}, shown, is_ca=False)
    assert is_revoked({"a1b": {frozenset()}}, shown, is_ca=False)


@pytest.mark.parametrize(
    "text", ["node", "node 0", "node one", "king", "client a/b", "", "client é"]
)
def test_invalid_identity_string_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match='write "node 3"'):
        parse_identity(text)


@pytest.mark.parametrize("name", ["", "a b", "a/b", "x" * 65])
def test_invalid_certificate_name_is_rejected(name: str) -> None:
    with pytest.raises(ValueError, match="is not a valid name"):
        check_name(Role.CLIENT, name)


def test_acl_name_comes_from_the_certificate_and_reserved_names_are_ignored() -> None:
    assert (
        identity_of(("URI", identity_uri(CLUSTER, Role.ADMINISTRATOR, "anna"))).proved_name
        == "anna"
    )
    assert identity_of(("URI", identity_uri(CLUSTER, Role.WORKER, "anna"))).proved_name == "anna"
    assert identity_of(("URI", identity_uri(CLUSTER, Role.NODE, "3"))).proved_name == "node 3"
    assert identity_of(("DNS", "stranger.example.com")).proved_name == ""
    everybody = {"*": "client"}
    for name in ("node 3", "group:admins", "everyone"):
        found = identify(certificate(common=name), CLUSTER, everybody)
        assert (found.role, found.proved_name) == (Role.CLIENT, "")


@pytest.mark.parametrize(
    ("pattern", "kind", "name"),
    [
        ("*.example.com", "DNS", "a.example.com"),
        ("*@example.com", "email", "a@example.com"),
        ("spiffe://example.com/*", "URI", "spiffe://example.com/a"),
        ("urn:device:*", "URI", "urn:device:7"),
        ("10.0.0.*", "IP Address", "10.0.0.7"),
        ("FD00:0:0:0:0:0:0:*", "IP Address", "FD00:0:0:0:0:0:0:7"),
        ("cafe*", "DNS", "cafe1"),
        ("unused", "URI", identity_uri(CLUSTER, Role.CLIENT, "a")),
    ],
)
def test_san_pattern_matches_only_sans_of_the_same_type(pattern, kind, name) -> None:
    for shown in ("DNS", "email", "URI", "IP Address", "Registered ID"):
        who = identify(certificate((shown, name)), CLUSTER, {pattern: "client"})
        assert (who.role is Role.CLIENT) == (shown == kind)

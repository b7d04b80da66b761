"""Validation of whole certificate chains, during the handshake and while a connection is open."""

from __future__ import annotations

import time
from dataclasses import replace

import pytest

from paxos.security import credentials as module
from paxos.security import revocation
from paxos.security.credentials import Credentials, expiry_warning
from paxos.security.errors import CredentialsInvalid
from paxos.security.revocation import read_revocation_list
from paxos.security.settings import TlsSettings
from paxos.security.token_credentials import TokenCredentials
from paxos.transport import AuthenticationFailed, ChannelClosed
from tests.security.external_ca import issue
from transports.tls.session import Session

DAY_S = 86_400


class Site:
    """A root CA, and the files of the processes that trust it."""

    def __init__(self, directory):
        self.directory = directory
        self.root = issue("root", ca=True, days=900)
        self.authority, self.revoked = directory / "ca.pem", directory / "revoked.txt"
        self.authority.write_bytes(self.root.pem)
        self.revoked.touch()

    def files(self, name, issuer=None, **options):
        issue(name, issuer or self.root, **options).write(self.directory / f"{name}.pem")
        names = {"db1": "node 1", "cam*": "client"}
        tls = TlsSettings("ca.pem", "db1.pem", "", f"{name}.pem", "", "revoked.txt", names=names)
        return tls.files(self.directory / "cluster.toml", "", 1 if name == "db1" else None)

    def credentials(self, name, issuer=None, **options):
        return Credentials(self.files(name, issuer, **options))


class Channel:
    remote, closed, expelled = "127.0.0.1:1", False, ""

    def __init__(self, session):
        self.session = session
        session.watch(self)

    @property
    def who(self):
        return self.session.who

    def send_nowait(self, _frames):
        pass

    def revoke(self, reason):
        self.expelled = reason

    def close(self):
        self.closed = True


def connect(client, server):
    """Run a handshake in memory; return the client's channel and the server's."""
    near, far = Session(client, server_side=False), Session(server, server_side=True)
    near.handshake(b"")
    far.handshake(near.outgoing.read())
    assert near.handshake(far.outgoing.read())
    assert far.handshake(near.outgoing.read())
    return Channel(near), Channel(far)


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setattr(module, "RELOAD_INTERVAL_S", 0)
    return Site(tmp_path)


@pytest.mark.parametrize(("leaf_days", "ca_days"), [(2, 90), (90, 2)])
def test_open_connection_is_closed_when_its_chain_expires(site, monkeypatch, leaf_days, ca_days):
    node = site.credentials("db1")
    branch = issue("branch", site.root, ca=True, days=ca_days)
    _, lasting = connect(site.credentials("cam1"), node)
    node.end_revoked()
    _, expiring = connect(site.credentials("cam2", branch, days=leaf_days), node)
    node.end_revoked()
    assert not expiring.expelled
    later = time.time() + 3 * DAY_S
    monkeypatch.setattr(time, "time", lambda: later)
    node.end_revoked()
    assert "client cam2" in expiring.expelled
    assert "expired" in expiring.expelled
    assert ("branch" in expiring.expelled) == (ca_days == 2)
    assert not expiring.who.proved_name
    assert not lasting.expelled


def test_open_connection_is_closed_when_its_ca_is_removed(site):
    other = issue("other root", ca=True)
    site.authority.write_bytes(site.root.pem + other.pem)
    node = site.credentials("db1")
    _, kept = connect(site.credentials("cam1"), node)
    _, removed = connect(site.credentials("cam2", other), node)
    site.authority.write_bytes(b"# our CA\r\n" + site.root.pem.replace(b"\n", b"\r\n"))
    node.end_revoked()
    assert "'other root' is no longer trusted" in removed.expelled
    assert not kept.expelled


def test_trusted_intermediate_needs_no_root(site):
    branch = issue("branch", site.root, ca=True)
    site.authority.write_bytes(branch.pem)
    near, far = connect(site.credentials("cam1", branch), site.credentials("db1", branch))
    assert (str(near.who), near.who.fault, far.who.fault) == ("node 1", "", "")


@pytest.mark.parametrize("token", [False, True])
def test_client_stops_reading_from_a_node_that_was_revoked(site, token):
    files = site.files("cam1")
    client = TokenCredentials(files, "token") if token else Credentials(files)
    node = site.credentials("db1", serial=0xAB)
    node.tokens = {"hash": "cam1"}
    near, _ = connect(client, node)
    for frame in (b"first", b"second"):
        assert near.session.authenticate(near, [frame]) == [frame]
    site.revoked.write_text("ab\n")
    with pytest.raises(ChannelClosed, match="node 1: its certificate was revoked") as caught:
        near.session.authenticate(near, [b"third"])
    assert near.closed
    assert not isinstance(
        caught.value, AuthenticationFailed
    )  # the node may have a new certificate by now


def test_revoking_an_intermediate_ca_invalidates_its_certificates(site):
    branch = issue("branch", site.root, ca=True)
    _, far = connect(site.credentials("cam1", branch), site.credentials("db1"))
    site.revoked.write_text(f"{branch.certificate.serial_number:x}\n")
    assert far.who.fault == "the certificate of its CA 'branch' was revoked"


def test_short_serial_without_issuer_revokes_only_the_leaf(site, caplog):
    """`openssl ca` numbers the certificates of each CA from the same start."""
    branch = issue("branch", site.root, ca=True, serial=0x1000)
    node = site.credentials("db1", branch)
    _, first = connect(site.credentials("cam1", branch, serial=0x1000), node)
    _, second = connect(site.credentials("cam2", branch, serial=0x1001), node)
    revocation._warn_revocation_ignored.cache_clear()
    site.revoked.write_text("1000 issuer=anything is a comment here\n")
    assert first.who.fault == "its certificate was revoked"
    assert not second.who.fault
    assert caplog.text.count("-issuer -serial") == 1
    site.revoked.write_text("issuer=CN=root\nserial=1000\n")
    assert "its CA 'branch' was revoked" in second.who.fault


@pytest.mark.parametrize(
    "issuer",
    [
        r'O = "M\C3\BCller, Inc.", CN = east',
        r'O="Müller, Inc.", CN=east',
        r"O=Müller, Inc., CN=east",
        r"CN=east,O=M\C3\BCller\, Inc.",
        r" /O=M\xC3\xBCller, Inc./CN=east",
        "CN=East",
        "O=Mu\u0308ller\\, Inc., CN=east",
    ],
)
def test_issuer_scoped_revocation_ignores_the_same_serial_from_another_ca(site, issuer, caplog):
    revocation._warn_revocation_ignored.cache_clear()
    node = site.credentials("db1")
    east, west = (
        connect(site.credentials("cam1", issue(name, site.root, ca=True), serial=7), node)[1]
        for name in ("east", "west")
    )
    site.revoked.write_text(f"issuer={issuer}\nserial=07\n", encoding="utf-8")
    assert (east.who.fault, west.who.fault) == ("its certificate was revoked", "")
    assert "names another issuer" in caplog.text  # in case the name has a typo


@pytest.mark.parametrize(
    "text", ["serial=07\nissuer=CN=a\n", "\nissuer=CN=a\n07 alice\n", "\nissuer=a\nserial=07\n"]
)
def test_unusable_issuer_line_in_the_revocation_list_is_rejected(site, text):
    site.revoked.write_text(text)
    with pytest.raises(CredentialsInvalid, match=r"line 2 .*-issuer -serial"):
        read_revocation_list(site.revoked)


@pytest.mark.parametrize("line", ["4096 (0x1000)", "  Serial Number: 4096 (0x1000) alice"])
def test_decimal_serial_from_openssl_text_is_read_as_decimal(site, line):
    site.revoked.write_text(line)
    assert list(read_revocation_list(site.revoked)) == ["1000"]


def test_expiry_warning_identifies_the_intermediate_ca_that_expires_first(site):
    own = site.credentials("db1", issue("branch", site.root, ca=True, days=2)).own
    assert own.ends < time.time() + 3 * DAY_S
    assert "the certificate of CA 'branch', which node 1 depends on, expires" in expiry_warning(
        own, time.time()
    )


@pytest.mark.parametrize(
    ("usage", "missing"), [("CLIENT_AUTH", "serverAuth"), ("SERVER_AUTH", "clientAuth")]
)
def test_node_certificate_needs_both_server_and_client_auth(site, usage, missing):
    node = site.credentials("db1")
    context = node.context(listening=True)
    with pytest.raises(CredentialsInvalid, match=f"db1.pem: .*{missing}"):
        site.credentials("db1", usage=usage)
    assert node.context(listening=True) is context


def test_client_certificate_needs_only_client_auth(site):
    assert str(site.credentials("cam1", usage="CLIENT_AUTH").own) == "client cam1"


def test_credentials_error_identifies_the_invalid_file(site):
    files, other = site.files("cam1"), site.files("cam2").certificate
    good, absent, text = files.certificate, site.directory / "absent", site.directory / "text"
    text.write_text("not PEM")
    for certificate, key, expected in [
        (absent, good, f"{absent}: cannot be read"),
        (good, absent, f"{absent}: cannot be read"),
        (text, good, f"{text}: does not contain a certificate in"),
        (good, text, f"{text}: does not contain a private key in"),
        (good, other, f"{other}: the private key does not match the certificate in {good}"),
    ]:
        with pytest.raises(CredentialsInvalid) as caught:
            Credentials(replace(files, certificate=certificate, key=key))
        assert str(caught.value).startswith(expected)

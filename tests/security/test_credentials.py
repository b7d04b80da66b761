"""A process's TLS credentials: validated at startup, and reloaded when their files change."""

from __future__ import annotations

import itertools
import ssl
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from paxos.net.peer_identity import Identity, Role
from paxos.security import credentials as module
from paxos.security.credentials import EXPIRY_WARNING_S, Credentials, expiry_warning
from paxos.security.errors import CredentialsInvalid
from paxos.security.revocation import read_revocation_list
from paxos.security.token_credentials import TokenCredentials
from tests.security.certificates import Certificates


@pytest.fixture
def certificates(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Certificates:
    monkeypatch.setattr(module, "RELOAD_INTERVAL_S", 0)
    return Certificates(tmp_path)


def test_renewed_certificate_is_loaded_without_a_restart(certificates: Certificates) -> None:
    path = certificates.issue(Role.NODE, "1", days=2)
    credentials = Credentials(certificates.files(path))
    ends, context = credentials.own.ends, credentials.context(listening=True)
    certificates.issue(Role.NODE, "1", days=400).replace(path)
    assert credentials.context(listening=True) is not context
    assert credentials.own.ends > ends + 300 * 86_400


def test_invalid_renewal_keeps_the_old_certificate(
    certificates: Certificates,
) -> None:
    path = certificates.issue(Role.NODE, "1")
    credentials = Credentials(certificates.files(path))
    context = credentials.context(listening=False)
    path.write_bytes(path.read_bytes()[:100])
    assert credentials.context(listening=False) is context
    certificates.issue(Role.NODE, "1").replace(path)
    assert credentials.context(listening=False) is not context


@pytest.mark.parametrize("error", [PermissionError(13, "denied"), ssl.SSLError(1, "torn")])
@pytest.mark.parametrize("failing_load", [0, 1, 2])
def test_failed_reload_is_retried_without_another_file_change(
    certificates: Certificates, monkeypatch: pytest.MonkeyPatch, error: OSError, failing_load: int
) -> None:
    """As for a certificate that is not valid yet, or whose permissions are fixed later."""
    path = certificates.issue(Role.NODE, "1", days=2)
    credentials = Credentials(certificates.files(path))
    ends, load, loads = credentials.own.ends, ssl.SSLContext.load_cert_chain, itertools.count()
    error.reason = "TORN"

    def load_or_fail(*arguments: object, **options: object) -> None:
        if next(loads) == failing_load:
            raise error
        load(*arguments, **options)

    monkeypatch.setattr(ssl.SSLContext, "load_cert_chain", load_or_fail)
    certificates.issue(Role.NODE, "1", days=400).replace(path)
    assert credentials.own.ends == ends
    assert credentials.own.ends > ends


def test_reload_that_keeps_failing_is_logged_once(certificates: Certificates) -> None:
    path = certificates.issue(Role.NODE, "1")
    credentials = Credentials(certificates.files(path))
    path.write_text("no certificate")
    with capture_logs() as logs:
        for _ in range(3):
            credentials.context(listening=True)
    assert [line["log_level"] for line in logs] == ["error"]


def test_revocations_load_while_the_certificate_file_is_broken(certificates: Certificates) -> None:
    path = certificates.issue(Role.CLIENT, "alice")
    credentials = Credentials(certificates.files(path))
    path.write_text("no certificate")
    certificates.revoked.write_text(f"{path.stem}\n")
    assert credentials.own.fault == "its certificate was revoked"


def test_certificate_loads_while_the_revocation_list_is_broken(certificates: Certificates) -> None:
    path = certificates.issue(Role.NODE, "1", days=2)
    credentials = Credentials(certificates.files(path))
    ends = credentials.own.ends
    certificates.revoked.write_text("not a serial number\n")
    certificates.issue(Role.NODE, "1", days=400).replace(path)
    assert credentials.own.ends > ends


def test_token_client_reloads_authorities_and_revocations(
    certificates: Certificates, tmp_path: Path
) -> None:
    path = certificates.issue(Role.NODE, "1")
    bearer = TokenCredentials(certificates.files(path), "token")
    node = {"serialNumber": path.stem, "notAfter": "Jan  1 00:00:00 2100 GMT"}
    certificates.revoked.write_text(f"{path.stem}\n")
    assert bearer.identify(node).fault == "its certificate was revoked"
    with certificates.authority_file.open("ab") as authorities:
        authorities.write(Certificates(tmp_path).authority.certificate)
    assert len(bearer.context(listening=False).get_ca_certs()) == 2


def test_certificate_is_revoked_while_the_process_runs(certificates: Certificates) -> None:
    credentials = certificates.credentials(Role.CLIENT, "alice")
    assert str(credentials.own) == "client alice"
    serial = credentials._tls_contexts.value.certificate["serialNumber"]
    certificates.revoked.write_text(f"# who left\n{serial} client alice\n")
    assert credentials.own.fault == "its certificate was revoked"
    # Deleting the list must not undo a revocation.
    certificates.revoked.unlink()
    assert credentials.own.fault == "its certificate was revoked"


@pytest.mark.parametrize(
    "line",
    [
        b"\xef\xbb\xbf0A1B2C3D\r\n",
        "0a1b2c3d\r\n".encode("utf-16"),
        b"serial=0A1B2C3D",
        b"0x0a1b2c3d\tleft in May",
        b"  0a:1b:2c:3d\n",
        b"0a 1b 2c 3d  as Windows shows it",
    ],
    ids=["mark", "utf-16", "openssl", "tab", "colons", "spaces"],
)
def test_revocation_list_accepts_common_serial_number_formats(line: bytes, tmp_path: Path) -> None:
    (tmp_path / "revoked").write_bytes(line)
    assert list(read_revocation_list(tmp_path / "revoked")) == ["a1b2c3d"]


@pytest.mark.parametrize("line", ["client alice", "-----BEGIN X509 CRL-----", "0a1b,2c3d"])
def test_invalid_revocation_entry_is_rejected_with_its_line_number(
    line: str, tmp_path: Path
) -> None:
    (tmp_path / "revoked").write_text(f"# who left\n{line}\n")
    with pytest.raises(CredentialsInvalid, match="line 2 does not begin with a serial number"):
        read_revocation_list(tmp_path / "revoked")


def test_expired_untrusted_or_unreadable_credentials_fail_at_startup(
    certificates: Certificates, tmp_path: Path
) -> None:
    ended = certificates.issue(Role.NODE, "1", days=-1)
    foreign = Certificates(tmp_path).issue(Role.NODE, "1")
    nonsense = tmp_path / "nonsense.pem"
    nonsense.write_text("no certificate")
    for path, why in (
        (ended, "expired"),
        (foreign, "peers would reject this certificate"),
        (nonsense, "does not contain a certificate and its key in PEM format"),
        (tmp_path / "absent.pem", "cannot be read"),
    ):
        with pytest.raises(CredentialsInvalid, match=why) as caught:
            Credentials(certificates.files(path))
        assert path.name in str(caught.value)


def test_password_protected_key_is_rejected_without_a_prompt(
    certificates: Certificates, tmp_path: Path
) -> None:
    from cryptography.hazmat.primitives import serialization

    path = certificates.issue(Role.NODE, "1")
    pem = path.read_bytes()
    key = serialization.load_pem_private_key(pem, None)
    locked = key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.BestAvailableEncryption(b"secret"),
    )
    path.write_bytes(pem[: pem.index(b"-----BEGIN PRIVATE")] + locked)
    with pytest.raises(CredentialsInvalid, match="password-protected private keys"):
        Credentials(certificates.files(path))


def test_expiry_warning_starts_before_the_certificate_expires() -> None:
    who = Identity(Role.NODE, "1", ends=1_900_000_000)
    assert expiry_warning(who, who.ends - EXPIRY_WARNING_S - 1) == ""
    assert (
        expiry_warning(who, who.ends - 1)
        == "the certificate of node 1 expires on 2030-03-17: renew it"
    )
    assert (
        expiry_warning(who, who.ends + 1)
        == "the certificate of node 1 expired on 2030-03-17: renew it"
    )

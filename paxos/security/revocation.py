"""The certificate revocation list: a text file with one hex serial number per line.

Operators may edit it, so the parser accepts the formats that ``openssl`` and other tools print. An
invalid line is an error, because skipping it would admit a revoked certificate.

A serial number is unique only within its CA. An ``issuer=`` line restricts the ``serial=`` line
after it to one CA. It has its own line because any text after a serial number is a comment.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable, Mapping
from functools import lru_cache
from pathlib import Path
from typing import Any

from paxos.input.text import InputInvalid, read_text
from paxos.security.errors import CredentialsInvalid

Issuer = frozenset[str]
"""Attribute values that an issuer's name must contain. The empty set matches every issuer.

Attribute types and order are ignored, because tools print them differently.
"""

Revocations = Mapping[str, set[Issuer]]
"""The issuers for which each serial number is revoked."""

RANDOM_SERIAL_DIGITS_MIN = 14
"""A serial number with this many hex digits is taken to be random, and so unique among all CAs."""

_ANY_ISSUER: Issuer = frozenset()
_OPENSSL_COMMAND = "`openssl x509 -noout -issuer -serial -in FILE`"
_match_serial_line = re.compile(
    r"(?:serial=|0x)?([0-9a-f]+(?::[0-9a-f]{2})*)(?:\s.*)?", re.I
).fullmatch
# The format on Windows.
_HEX_PAIRS_PATTERN = re.compile(r"[0-9a-f]{2}(?: [0-9a-f]{2}){3,}(?=\s|$)", re.I)
_DECIMAL_SERIAL_PATTERN = re.compile(
    r"(?:serial number:\s*)?([0-9]{1,60})\s+\(0x([0-9a-f]+)\)", re.I
)
_DN_ATTRIBUTE_PATTERN = re.compile(r"(?:^\s*/?|(?<!\\)[,/+])\s*[a-z0-9.]+\s*=", re.I)
_QUOTED_VALUE_PATTERN = re.compile(r'(?<==)\s*"((?:[^"\\]|\\.)*)"')
_ESCAPE_PATTERN = re.compile(rb"\\x?([0-9A-Fa-f]{2})|\\(.)")


def read_revocation_list(path: Path | None) -> Revocations:
    """Read a revocation list.

    Raises:
        CredentialsInvalid: The file cannot be read, or a line is invalid.
    """
    if path is None:
        return {}
    try:
        text = read_text(path)
    except (OSError, InputInvalid) as error:
        raise CredentialsInvalid(f"{path}: cannot read the revocation list: {error}") from error
    numbered_lines = enumerate(map(str.strip, text.splitlines()), 1)
    lines = ((number, line) for number, line in numbered_lines if line and line[0] != "#")
    revoked: dict[str, set[Issuer]] = {}
    for number, line in lines:
        issuer = _ANY_ISSUER
        if line.lower().startswith("issuer="):
            issuer = _parse_issuer(line.partition("=")[2])
            next_line = next(lines, (0, ""))
            if not issuer or not next_line[1].lower().startswith("serial="):
                raise CredentialsInvalid(
                    f"{path}: line {number} must name an issuer, like issuer=CN=Example CA, and be"
                    f" followed by a serial= line, as {_OPENSSL_COMMAND} prints them"
                )
            number, line = next_line
        serial = read_serial(line)
        if serial is None:
            raise CredentialsInvalid(
                f"{path}: line {number} does not begin with a serial number in hex, as `openssl"
                " x509 -noout -serial -in FILE` prints it; start comments with #"
            )
        revoked.setdefault(serial, set()).add(issuer)
    return revoked


def encode_revocations(revoked: Revocations) -> list[str]:
    """Return each entry as text: its serial number and its issuer's values, separated by tabs."""
    return [
        "\t".join([serial, *sorted(issuer)])
        for serial, issuers in revoked.items()
        for issuer in issuers
    ]


def decode_revocations(entries: Iterable[str]) -> Revocations:
    """Reverse ``encode_revocations``."""
    revoked: dict[str, set[Issuer]] = {}
    for serial, *issuer in (entry.split("\t") for entry in entries):
        revoked.setdefault(serial, set()).add(frozenset(issuer))
    return revoked


def merge_revocations(one: Revocations, other: Revocations) -> Revocations:
    """Return the union of two lists."""
    return {**one, **{serial: one.get(serial, set()) | each for serial, each in other.items()}}


def read_serial(text: str) -> str | None:
    """Return a serial number in the form that ``Revocations`` has, or None if it is invalid."""
    serial = _parse_serial(text)
    return None if serial is None else _normalize_serial(serial)


def is_revoked(revoked: Revocations, certificate: Mapping[str, Any], *, is_ca: bool) -> bool:
    """Return whether a certificate, in the format of ``getpeercert``, is on the list."""
    serial = _normalize_serial(certificate["serialNumber"])
    issuers = revoked.get(serial)
    if not issuers:
        return False
    name = {_casefold(value) for part in certificate.get("issuer", ()) for _, value in part}
    if any(issuer and issuer <= name for issuer in issuers):
        return True
    if _ANY_ISSUER not in issuers:
        _warn_revocation_ignored(serial, "the entry names another issuer")
        return False
    if is_ca and len(serial) < RANDOM_SERIAL_DIGITS_MIN:
        # With sequential serials, a CA often has the same one as a certificate that it issued.
        # Revoking that certificate must not lock out the whole cluster.
        _warn_revocation_ignored(serial, "it is a CA, and the entry names no issuer")
        return False
    return True


@lru_cache(maxsize=256)  # warns once per serial number
def _warn_revocation_ignored(serial: str, reason: str) -> None:
    from paxos.logging.setup import logger  # lazy, for faster client startup

    logger().warning(
        "certificate with a revoked serial number stays valid",
        code="revocation_ignored",
        serial=serial,
        why=reason,
        advice=f"to revoke it, add the output of {_OPENSSL_COMMAND} to the revocation list",
    )


def _parse_serial(line: str) -> str | None:
    if (decimal_match := _DECIMAL_SERIAL_PATTERN.match(line)) and int(decimal_match[1]) == int(
        decimal_match[2], 16
    ):
        return decimal_match[2]  # "4096 (0x1000)", from `openssl x509 -text`
    if pairs := _HEX_PAIRS_PATTERN.match(line):
        return pairs[0].replace(" ", "")
    match = _match_serial_line(line)
    return match[1] if match else None


def _normalize_serial(serial: str) -> str:
    return serial.replace(":", "").lower().lstrip("0")


def _parse_issuer(name: str) -> Issuer:
    """Parse a distinguished name in any format of ``openssl x509 -issuer``."""
    unquoted = _QUOTED_VALUE_PATTERN.sub(lambda match: re.sub("([,/+])", r"\\\1", match[1]), name)
    prefix, *values = _DN_ATTRIBUTE_PATTERN.split(unquoted)
    return frozenset() if prefix else frozenset(map(_attribute_value, values))


def _attribute_value(text: str) -> str:
    raw = _ESCAPE_PATTERN.sub(lambda match: match[2] or bytes([int(match[1], 16)]), text.encode())
    return _casefold(raw.decode(errors="replace"))


def _casefold(value: str) -> str:
    return " ".join(unicodedata.normalize("NFKC", value).casefold().split())

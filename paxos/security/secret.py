"""The cluster's shared secret, from which every process derives the same certificate authority.

Each process issues itself a certificate with a random key, so nothing is stored and nothing
expires. During a rotation there are two secrets: the first one signs, and both are trusted.
"""

from __future__ import annotations

import hmac
import os
import re
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

from paxos.net.peer_identity import WILDCARD_ID, Role
from paxos.security.errors import CredentialsInvalid
from paxos.support import development_defaults
from paxos.support.plaintext import SECRET_COMMAND

if TYPE_CHECKING:
    from paxos.security.certificates import CertificateAndKey

SECRET_VARIABLE = "PAXOS_SECRET"  # noqa: S105 - not a secret
SECRET_FILE_VARIABLE = "PAXOS_SECRET_FILE"  # noqa: S105 - not a secret
SECRET_VARIABLES = (SECRET_VARIABLE, SECRET_FILE_VARIABLE)

ADMIN_NAME = "admin"
"""The name of a client that has the secret, and of the first administrator of any other CA."""

SECRET_CHARS_MIN = 32
"""A listener shows its certificate to anybody, who can then test guesses offline."""

SECRETS_MAX = 4
"""A rotation needs two. Many more mean that the variable names the wrong file."""

_FILE_BYTES_MAX = 64 * 1024

_UNUSABLE_PATTERN = re.compile(r"""[^!-~]|["'`$\\{}<>]|^PAXOS_""")
"""Marks a placeholder that was not expanded, or text that programs unquote in different ways."""

_PATH_PATTERN = re.compile(r"[~.]*/.*[._-]|/(etc|mnt|run|var)/")
"""A path is easy to guess, also where its file is missing. Base64 can start with a slash too."""

_FIX = f"Use the cluster's secret. For a new cluster, create one with `{SECRET_COMMAND}`"


@dataclass(frozen=True, slots=True)
class Secret:
    """One secret. It has no printable form, so that no traceback or log can show it."""

    seed: bytes = field(repr=False)

    def derive(self, purpose: str) -> bytes:
        """Return 32 bytes that reveal nothing about those for another purpose."""
        return hmac.digest(self.seed, purpose.encode(), "sha256")


def read_secrets(argument: str | None = None) -> tuple[Secret, ...]:
    """Return the secrets in ``argument``, or else in the variables. Without any, return none.

    Raises:
        CredentialsInvalid: A secret is empty or invalid. The message never quotes it.
    """
    if argument is not None:
        if not isinstance(argument, str):
            raise CredentialsInvalid(f"secret must be a str, not {type(argument).__name__}")
        return _parse(argument, "secret")
    value, path = (os.environ.get(name, "").strip() for name in SECRET_VARIABLES)
    if value and path:
        raise CredentialsInvalid(
            f"{SECRET_VARIABLE} and {SECRET_FILE_VARIABLE} are both set: unset one of them"
        )
    if path:
        return _parse(_read_file(path), f"the file in {SECRET_FILE_VARIABLE}")
    if value:
        return _parse(value, SECRET_VARIABLE)
    for name in SECRET_VARIABLES:
        # A template that has failed must not turn into plaintext.
        if name in os.environ and not development_defaults.is_test_node():
            raise CredentialsInvalid(f"{name} is set but empty. {_FIX}")
    return ()


def _read_file(path: str) -> str:
    from paxos.input.text import InputInvalid, read_text  # lazy, for faster client startup

    try:
        return read_text(Path(os.path.expanduser(path)), _FILE_BYTES_MAX)
    except InputInvalid:
        reason = "it is not a short text"
    except OSError as error:
        reason = str(error.strerror)
    # The path is not quoted, because it may be the secret, in the wrong variable.
    raise CredentialsInvalid(
        f"the file in {SECRET_FILE_VARIABLE} cannot be read: {reason}. Name a file that holds the"
        " cluster's secret, and that this user may read"
    )


def _parse(text: str, source: str) -> tuple[Secret, ...]:
    if not text.replace(",", "").strip():
        raise CredentialsInvalid(f"{source} is set but empty. {_FIX}")
    if os.path.isfile(text) or _PATH_PATTERN.match(text):
        raise CredentialsInvalid(f"{source} holds a file's path: put it in {SECRET_FILE_VARIABLE}")
    values = [each.strip() for each in re.split(r"\s*[,\r\n]\s*", text.strip())]
    if any(_UNUSABLE_PATTERN.search(each) for each in values):
        raise CredentialsInvalid(
            f"{source} must hold the bare secret, in ASCII: no variable's name, spaces, quotes or"
            f" any of $ \\ {{ }} < >. {_FIX}"
        )
    if (length := min(map(len, values))) < SECRET_CHARS_MIN:
        raise CredentialsInvalid(
            f"{source} has a secret of {length} characters, but one that cannot be guessed needs"
            f" {SECRET_CHARS_MIN}. {_FIX}"
        )
    if len(values) > SECRETS_MAX:
        raise CredentialsInvalid(
            f"{source} has {len(values)} secrets, but at most {SECRETS_MAX} are allowed. {_FIX}"
        )
    # Every release must derive the same CA from a secret: never change this or the purposes below.
    seeds = (hmac.digest(b"multipaxos secret 1", each.encode(), "sha256") for each in values)
    return tuple(map(Secret, dict.fromkeys(seeds)))


def fingerprint(secret: Secret) -> str:
    """Return the public name of a secret and its CA."""
    return secret.derive("fingerprint")[:8].hex()


@cache
def derive_authority(secret: Secret) -> CertificateAndKey:
    """Return the CA of a secret. It is the same in every process, byte for byte."""
    from paxos.security import certificates  # lazy: it imports cryptography

    return certificates.derive_authority(secret.derive("CA key"), fingerprint(secret))


@cache
def own_certificate(secret: Secret, *, is_node: bool) -> CertificateAndKey:
    """Return the certificate and key that this process presents, as a node or as a client."""
    from paxos.security import certificates

    role, name = (Role.NODE, WILDCARD_ID) if is_node else (Role.ADMINISTRATOR, ADMIN_NAME)
    authority = derive_authority(secret)
    return certificates.issue(authority.certificate, authority.key, WILDCARD_ID, role, name, None)


def renewal_command(identity: str) -> str:
    """Return the command that renews the certificate of an identity such as "client shop"."""
    return f"paxos cert renew {identity} --in DIR"

"""The use of the secret with a cluster file, and a node's memory of it.

A node that has had a secret never starts without one. ``PAXOS_PLAINTEXT`` keeps it open to
plaintext only until it has run without that variable, so that a variable which was meant for an
edge or a gateway cannot open a secure cluster.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from paxos.security.errors import CredentialsInvalid
from paxos.security.options import read_certificate_variables
from paxos.security.secret import read_secrets
from paxos.security.settings import TlsSettings
from paxos.security.tokens import read_token
from paxos.support.plaintext import is_plaintext_allowed

if TYPE_CHECKING:
    from paxos.cluster import ClusterFile
    from paxos.core.ids import NodeId

SECRET_RECORD_FILE = "uses-secret"  # noqa: S105 - not a secret
"""In the log's directory, for a node of a cluster file. Any other node records it in that file."""

_MIGRATING, _REQUIRED = b"plaintext is accepted too\n", b"required\n"


def node_tls(given: TlsSettings | None, recorded: TlsSettings | None) -> TlsSettings | None:
    """Return a node's settings, from those that it was started with and those that it last used."""
    if given is None or not given.secret:
        return given or recorded
    may_migrate = recorded is None or recorded.plain
    return replace(given, plain=may_migrate and is_plaintext_allowed())


def with_secret(file: ClusterFile) -> ClusterFile:
    """Return a client's cluster file. The variables' secret applies unless it has certificates.

    A token or ``PAXOS_TLS_*`` takes the secret's place, so that a worker with both is no
    administrator. The result then holds no secret, and ``credentials_of`` reads those variables.
    """
    if file.tls is not None and (file.tls.secrets or not file.tls.secret):
        return file
    if read_token() or ((file.tls or read_secrets()) and read_certificate_variables()):
        return replace(file, tls=replace(file.tls or TlsSettings(secret=True), plain=False))
    return _with_variables_secret(file)


def _with_variables_secret(file: ClusterFile) -> ClusterFile:
    if file.tls is not None and (file.tls.secrets or not file.tls.secret):
        return file
    if not (secrets := read_secrets()):
        return file
    tls = replace(file.tls or TlsSettings(secret=True), plain=False, secrets=secrets)
    return replace(file, tls=tls)


def file_node_with_secret(file: ClusterFile, node: NodeId) -> ClusterFile:
    """Like ``with_secret``, for a node of that file. Its directory records the secret's use.

    Raises:
        CredentialsInvalid: The node has had a secret, and would now accept plaintext.
    """
    from paxos.cluster import HOST_AND_PORT
    from paxos.storage.disk import write_atomically  # lazy, for faster client startup

    if file.requires_tls or file.node(node).url.partition("://")[0] not in HOST_AND_PORT:
        return file
    path = file.data_directory(node) / SECRET_RECORD_FILE
    is_on_disk = file.storage != "memory" and path.parent.is_dir()
    stored = path.read_bytes() if is_on_disk and path.exists() else None
    if file.tls is not None:  # as after ``paxos cert init``, which cannot see that record
        if stored not in (None, _MIGRATING):
            raise CredentialsInvalid(
                f"{file.path} has `plain = true`, but this node has required a secret, and never"
                f" accepts plaintext again. Remove that line. To open it on purpose, delete {path}"
            )
        return file
    recorded = None if stored is None else TlsSettings(secret=True, plain=stored == _MIGRATING)
    if (given := _with_variables_secret(file).tls) is None:
        if recorded is None:
            return file
        raise lost_secret(f"delete {path}")
    tls = node_tls(given, recorded)
    record = _MIGRATING if tls and tls.plain else _REQUIRED
    if is_on_disk and record != stored:
        write_atomically(path, [record])
    return replace(file, tls=tls)


def lost_secret(way_back: str) -> CredentialsInvalid:
    """Return the error for a node that has had a secret, and is started without one."""
    return CredentialsInvalid(
        "this node has run with a secret, and never falls back to plaintext. Set PAXOS_SECRET or"
        f" PAXOS_SECRET_FILE again. To run it without authentication on purpose, {way_back}"
    )

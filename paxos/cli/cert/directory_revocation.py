"""The revocation of certificates from a CA directory, through the cluster's policy."""

from __future__ import annotations

import os
import time

import transports
from paxos import connect
from paxos.cli.connect import run
from paxos.cli.exits import CommandError
from paxos.cli.options import Target
from paxos.cli.policy_client import open_policy_client
from paxos.cluster.credentials import transports_of
from paxos.core.config import FEATURE_MIN
from paxos.net.peer_identity import Role
from paxos.security.authority import INITIAL_ADMIN_NAME, Authority, IssuedCertificate
from paxos.security.options import TlsOptions


def revoke_in_cluster(
    authority: Authority, target: Target, role: Role, name: str, *, is_shared: bool
) -> list[IssuedCertificate]:
    """Revoke an identity's certificates, and return those that were valid anywhere.

    The CA's own list is written last, so that ``paxos cert list`` never shows a revocation that the
    cluster does not enforce.
    """
    unexpired = [
        each
        for each in authority.list_issued()
        if (each.role, each.name) == (role, name) and each.expires_at > time.time()
    ]
    if not unexpired:
        return []
    serials = [each.serial for each in unexpired]
    transport_for = _trusting_only(authority) if is_shared else transports.transport_for

    async def commit() -> set[str]:
        async with open_policy_client(target, FEATURE_MIN, transport_for) as cluster:
            return await cluster.revoke(serials)

    try:
        committed = run(commit)
    except CommandError as error:
        raise CommandError(
            error.exit_code,  # type: ignore[arg-type]
            f"the cluster has not confirmed the revocation: {error.message}",
            error.hint,
            "Run the command again. Or add each of these serial numbers as a line to every node's"
            f" revocation list (see docs/operate/security.md): {' '.join(serials)}",
        ) from error
    authority.revoke(role, name)
    return [each for each in unexpired if each.serial in committed or not each.revoked]


def _trusting_only(authority: Authority) -> connect.TransportFor:
    """Return transports for a cluster of this CA. A revocation in another would have no effect."""
    options: TlsOptions = {"tls_ca": authority.certificate}
    if not os.environ.get("PAXOS_TLS_CERT", "").strip():
        options["tls_cert"] = authority.path(Role.ADMINISTRATOR, INITIAL_ADMIN_NAME)
    file = connect.with_tls_options((), options)
    assert file is not None
    return transports_of(file)

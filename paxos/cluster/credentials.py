"""The TLS credentials and transports that a cluster file names."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, partial
from typing import TYPE_CHECKING

import transports
from paxos.security.credentials import Credentials
from paxos.security.errors import CredentialsInvalid
from paxos.security.options import read_certificate_variables
from paxos.security.token_credentials import TokenCredentials, TokenOnlyCredentials
from paxos.security.tokens import read_token
from transports.tls_only import enforce_tls

if TYPE_CHECKING:
    from paxos.cluster import ClusterFile
    from paxos.core.ids import NodeId
    from paxos.transport import Transport


def credentials_of(cluster: ClusterFile, node: NodeId | None = None) -> Callable[[], Credentials]:
    """Return a function that loads the cluster file's TLS credentials on its first call.

    If the environment variable ``PAXOS_TOKEN`` is set, a client authenticates with that token
    instead of a certificate. Unless the file names a CA, the token authenticates the nodes too.

    Args:
        cluster: The cluster file.
        node: The node that presents the credentials, or None for a client.
    """

    @cache
    def read() -> Credentials:
        if cluster.tls is None:
            raise CredentialsInvalid(
                f"{cluster.path}: no certificates are configured, but a TLS connection needs them;"
                " set PAXOS_SECRET or PAXOS_TLS_CERT, or add a [tls] table"
            )
        token = read_token() if node is None else ""
        tls = cluster.tls
        if node is None and tls.secret and not tls.secrets:  # see ``with_secret``
            tls = read_certificate_variables() or tls
        if token and tls.secret:
            return TokenOnlyCredentials(token)
        files = tls.files(cluster.path, cluster.cluster, node, shows_token=bool(token))
        return TokenCredentials(files, token) if token else Credentials(files)

    return read


def transports_of(cluster: ClusterFile, node: NodeId | None = None) -> Callable[[str], Transport]:
    """Return a function that maps a URL to a transport with the cluster file's credentials.

    Pass the result as ``transport_for`` to ``open_client`` or ``open_node``.

    Args:
        cluster: The cluster file.
        node: The node that presents its certificate, or None for a client.
    """
    factory = partial(
        transports.transport_for,
        origins=cluster.serving.origins,
        credentials=credentials_of(cluster, node),
        forwarders=cluster.serving.forwarded_by,
        proxy=cluster.serving.connect_proxy,
    )
    return enforce_tls(factory) if cluster.requires_tls else factory

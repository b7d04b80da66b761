"""The environment variables that point a task's ``open_client()`` at its worker's cluster."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from paxos import cluster
from paxos.cli.options import CONFIG_ENV_VAR, Target
from paxos.net.urls import address
from paxos.security.options import read_options
from transports.tls_only import is_encrypted

_TARGET_VARIABLES = (CONFIG_ENV_VAR, "PAXOS_PEERS", "PAXOS_URL")


@contextmanager
def export_target(target: Target, *, is_explicit: bool) -> Iterator[None]:
    """Make ``target`` the default cluster of this process and its children, during the block.

    Args:
        target: The worker's cluster.
        is_explicit: Whether an option has named it. It then overrides the variables, as it does for
            the worker itself.
    """
    is_exported = not is_explicit and any(map(os.environ.get, _TARGET_VARIABLES))
    variables = {} if is_exported else _describe(target)
    saved = {name: os.environ.get(name) for name in variables}
    _update_environment(variables)
    try:
        yield
    finally:
        _update_environment(saved)


def _describe(target: Target) -> dict[str, str | None]:
    """Return the variables to set. None removes one that may belong to another cluster."""
    addresses = set(map(address, target.endpoints))
    variables: dict[str, str | None] = {
        "PAXOS_PEERS": ",".join(target.endpoints),
        "PAXOS_CLUSTER": target.cluster,
    }
    if (url := os.environ.get("PAXOS_URL")) and address(url) not in addresses:
        variables["PAXOS_URL"] = None
    if target.file is not None:
        return variables | {CONFIG_ENV_VAR: str(target.file.path.absolute())}
    if not (path := os.environ.get(CONFIG_ENV_VAR)):
        return variables
    try:
        file = cluster.load(path)
    except cluster.ClusterFileInvalid:  # the worker has not needed it either
        return variables | {CONFIG_ENV_VAR: None}
    if addresses.intersection(address(each.url) for each in file.entries):
        return variables
    # The endpoints may be a proxy in front of the file's cluster, so its certificate still applies.
    if any(map(is_encrypted, target.endpoints)) and read_options({}) is None:
        variables |= _describe_tls(file)
    return variables | {CONFIG_ENV_VAR: None}


def _describe_tls(file: cluster.ClusterFile) -> dict[str, str]:
    if (tls := file.tls) is None:
        return {}
    paths = {"CERT": tls.certificate, "KEY": tls.key, "CA": tls.authority, "REVOKED": tls.revoked}
    values = {name: str(file.path.absolute().parent / path) for name, path in paths.items() if path}
    values["NAMES"] = ",".join(f"{name}={identity}" for name, identity in tls.names.items())
    return {f"PAXOS_TLS_{name}": value for name, value in values.items() if value}


def _update_environment(variables: Mapping[str, str | None]) -> None:
    for name, value in variables.items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value

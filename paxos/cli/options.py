"""Options shared by many commands: cluster selection, timeout and output format.

``--config``, ``--endpoints`` and the ``PAXOS_*`` variables are resolved to one ``Target``, which is
passed to every command that connects to replicas.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from functools import wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar
from urllib.parse import urlsplit

import click

from paxos.cli.exits import CommandError, Exit
from paxos.input.quantities import QuantityInvalid, parse_seconds

if TYPE_CHECKING:
    from paxos.cluster import ClusterFile

CONFIG_ENV_VAR = "PAXOS_CONFIG"
TIMEOUT_S = 10.0
ADMIN_TIMEOUT_S = 60.0
"""Timeout for administrative commands.

The leader may take 10 election timeouts to refuse a membership change.
"""
EXAMPLE_URL = "tcp://127.0.0.1:7001"

F = TypeVar("F", bound=Callable[..., Any])


class DurationParam(click.FloatRange):
    """A duration parameter (10, 10s, 1m30s), converted to seconds and checked against a range."""

    name = "duration"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        """Return the duration in seconds."""
        if isinstance(value, str):
            try:
                value = parse_seconds(value)
            except QuantityInvalid as error:
                self.fail(str(error), param, ctx)
        return float(super().convert(value, param, ctx))


@dataclass(frozen=True, slots=True)
class Target:
    """The replicas that a client command connects to, and its common options.

    Attributes:
        endpoints: Replica URLs. The first is tried first.
        timeout_s: Timeout per request, including the time to find a replica.
        json: Whether to print one JSON object per line.
        cluster: The expected cluster ID in hex, or None to accept any cluster.
        urls: URLs by node ID, from the cluster file; empty without one.
        file: The cluster file, if any.
    """

    endpoints: tuple[str, ...]
    timeout_s: float
    json: bool
    cluster: str | None
    urls: Mapping[int, str]
    file: ClusterFile | None

    @property
    def source(self) -> ClusterFile | tuple[str, ...]:
        """The argument for ``paxos.service``: the cluster file if there is one, else the URLs."""
        if self.file is None or self.endpoints == tuple(self.file.urls.values()):
            return self.file or self.endpoints
        entry = self.file.nodes[0]
        nodes = tuple(replace(entry, id=n, url=url) for n, url in enumerate(self.endpoints, 1))
        return replace(self.file, nodes=nodes, joined=())


def split_endpoints(
    _ctx: click.Context | None, _param: click.Parameter | None, value: str | None
) -> tuple[str, ...] | None:
    """Split and validate a comma-separated list of URLs."""
    if value is None:
        return None
    urls = tuple(part.strip() for part in value.split(",") if part.strip())
    if not urls:
        raise click.BadParameter("it names no URL; write it like tcp://127.0.0.1:7001")
    for url in urls:
        _check_url(url)
    return urls


def validate_endpoint(
    _ctx: click.Context, _param: click.Parameter, value: str | None
) -> str | None:
    """Validate an optional URL."""
    if value is not None:
        _check_url(value)
    return value


def _check_url(url: str) -> None:
    import transports
    from paxos.transport import TransportError
    from transports.address import DEFAULT_WEBSOCKET_PORTS
    from transports.unix import parse_socket_path

    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
    except ValueError as error:
        raise click.BadParameter(f"{url!r} is not a URL: {error}") from error
    if parts.scheme not in transports.schemes():
        schemes = ", ".join(f"{scheme}://" for scheme in transports.schemes())
        raise click.BadParameter(f"{url!r} must begin with one of {schemes}, as in {EXAMPLE_URL}")
    if parts.scheme == "unix":
        try:
            parse_socket_path(url)
        except TransportError as error:
            raise click.BadParameter(str(error)) from error
    elif not host or not (port or (port is None and parts.scheme in DEFAULT_WEBSOCKET_PORTS)):
        raise click.BadParameter(f"{url!r} needs a host and a port, as in {EXAMPLE_URL}")


def config_option(required: bool = True) -> Callable[[F], F]:
    """Return the ``--config FILE`` option, which defaults to ``PAXOS_CONFIG``."""
    return click.option(
        "--config",
        "config_file",
        type=click.Path(path_type=Path),
        envvar=CONFIG_ENV_VAR if required else None,
        required=required,
        metavar="FILE",
        help=f"A cluster file (cluster.toml), instead of a peer list. Default: ${CONFIG_ENV_VAR}.",
    )


transport_option = click.option(
    "--transport",
    type=click.Choice(["tcp", "ws"]),
    default="tcp",
    show_default=True,
    help="Transport for replicas and clients: TCP, or WebSocket to pass through proxies.",
)
base_port_option = click.option(
    "--base-port",
    type=click.IntRange(1, 65535),
    default=7001,
    show_default=True,
    metavar="P",
    help="Node 1 listens on port P of 127.0.0.1, node 2 on P+1, and so on.",
)
storage_option = click.option(
    "--storage",
    type=click.Choice(["segments", "sqlite"]),
    default="segments",
    show_default=True,
    help="Storage backend for the write-ahead log (WAL).",
)


def machines_option(help_text: str) -> Callable[[F], F]:
    """Return the ``--machine NAME=MODULE:CLASS`` option, which is passed as a dictionary."""
    return click.option(
        "--machine",
        "machines",
        multiple=True,
        callback=lambda _ctx, _param, values: _parse_machines(values),
        metavar="NAME=MODULE:CLASS",
        help=help_text,
    )


def _parse_machines(values: Iterable[str]) -> dict[str, str]:
    # Even without values, because cluster.toml records those of an earlier run. The current
    # directory comes last, so that a stray file never replaces the deployed code.
    if "" not in sys.path:
        sys.path.append("")
    return dict(map(_parse_machine, values))


def _parse_machine(text: str) -> tuple[str, str]:
    name, separator, location = text.partition("=")
    if not separator or not name or not location:
        raise CommandError(
            Exit.USAGE,
            f"--machine {text!r} is not NAME=MODULE:CLASS",
            "Write it like --machine drafts=statemachines.edge_config:EdgeConfig.",
        )
    return name, location


def json_option[F: Callable[..., Any]](command: F) -> F:
    """Add ``--json`` to a command."""
    return click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line.")(
        command
    )


def client_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add ``--config``, ``--endpoints``, ``--timeout`` and ``--json`` to a command.

    The command's function receives them as one ``Target``, in its first argument.
    """
    return _with_target(command, TIMEOUT_S)


def admin_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Like ``client_options``, with a longer default timeout for administrative requests."""
    return _with_target(command, ADMIN_TIMEOUT_S)


def _with_target(command: Callable[..., Any], timeout_s: float) -> Callable[..., Any]:
    @raw_client_options(timeout_s)
    @wraps(command)
    def with_target(options: RawClientOptions, *args: Any, **kwargs: Any) -> Any:
        return command(options.target(), *args, **kwargs)

    return with_target


@dataclass(frozen=True, slots=True)
class RawClientOptions:
    """The unresolved client options, for a command that may not need a cluster."""

    config_file: Path | None
    endpoints: tuple[str, ...] | None
    timeout_s: float
    json: bool

    def target(self) -> Target:
        """Resolve the options to a ``Target``.

        Raises:
            click.UsageError, CommandError: See ``resolve_target``.
        """
        return resolve_target(self.config_file, self.endpoints, self.timeout_s, self.json)


def raw_client_options(default_timeout_s: float) -> Callable[[F], F]:
    """Like ``client_options``, but pass the options unresolved, as one ``RawClientOptions``."""

    def decorate(command: F) -> F:
        @json_option
        @click.option(
            "--timeout",
            "timeout_s",
            type=DurationParam(min=0, min_open=True),
            default=default_timeout_s,
            show_default=True,
            metavar="DURATION",
            help="Timeout per request, including the time to find a replica.",
        )
        @click.option(
            "--endpoints",
            callback=split_endpoints,
            metavar="URL,...",
            help="The URLs of the replicas. Default: $PAXOS_PEERS.",
        )
        @config_option(required=False)
        @wraps(command)
        def with_options(
            *args: Any,
            config_file: Path | None,
            endpoints: tuple[str, ...] | None,
            timeout_s: float,
            as_json: bool,
            **kwargs: Any,
        ) -> Any:
            return command(
                RawClientOptions(config_file, endpoints, timeout_s, as_json), *args, **kwargs
            )

        return with_options  # type: ignore[return-value]

    return decorate


def resolve_target(
    config_file: Path | None, endpoints: tuple[str, ...] | None, timeout_s: float, as_json: bool
) -> Target:
    """Find the replicas from a cluster file, from URLs, or from the environment.

    Raises:
        click.UsageError: Both a file and URLs were given, or no cluster was specified.
        CommandError: The cluster file is unreadable or invalid.
    """
    if config_file is not None and endpoints is not None:
        raise click.UsageError("give --config or --endpoints, not both")
    if endpoints is not None:
        configure_endpoint_tls(endpoints)
        return Target(endpoints, timeout_s, as_json, None, {}, None)
    config_path = os.environ.get(CONFIG_ENV_VAR)
    if config_file is None:
        if not config_path:
            return _target_from_environment(timeout_s, as_json)
        config_file = Path(config_path)
    return target_from_cluster(read_cluster_file(config_file), timeout_s, as_json)


def _target_from_environment(timeout_s: float, as_json: bool) -> Target:
    """Find the replicas from the variables that ``paxos serve`` reads."""
    from paxos.cluster import FILE_NAME
    from paxos.formation.settings import resolve_data_path
    from paxos.net.urls import address, urls_from_environment
    from paxos.support.development_defaults import default_urls

    urls = tuple(dict.fromkeys(urls_from_environment()))
    for url in urls:
        try:
            _check_url(url)
        except click.BadParameter as error:
            raise click.UsageError(f"PAXOS_PEERS or PAXOS_URL: {error.message}") from error
    data = os.environ.get("PAXOS_DATA")
    if data and os.path.exists(path := resolve_data_path(data) / FILE_NAME):
        file = read_cluster_file(path)
        file = _apply_tls_env_vars(file) or file
        target = target_from_cluster(file, timeout_s, as_json)
        if set(map(address, urls)) <= set(map(address, target.endpoints)):
            return target
        # The file of a directory that was moved or copied has the URLs of another deployment.
        return replace(target, endpoints=tuple(map(file.member_url, urls)), urls={})
    if not (urls := urls or tuple(default_urls())):
        raise click.UsageError(
            "no cluster specified: set PAXOS_PEERS to the URLs of the replicas, or give --endpoints"
            f" URL,...; for a cluster file, give --config FILE or set {CONFIG_ENV_VAR} to the"
            " cluster.toml"
        )
    configure_endpoint_tls(urls)
    return Target(
        urls, timeout_s, as_json, os.environ.get("PAXOS_CLUSTER", "").strip() or None, {}, None
    )


def configure_endpoint_tls(endpoints: Iterable[str]) -> None:
    """Use the variables' secret or certificate, or else ``PAXOS_CONFIG`` for TLS endpoints."""
    import transports

    config_path = os.environ.get(CONFIG_ENV_VAR)
    transports.set_default_credentials(None)
    transports.set_default_proxy("")
    if (file := _apply_tls_env_vars(())) is not None:
        configure_tls_and_proxy(file)
    elif config_path and any(urlsplit(url).scheme in transports.ENCRYPTED for url in endpoints):
        configure_tls_and_proxy(read_cluster_file(Path(config_path)))


def _apply_tls_env_vars(target: ClusterFile | tuple[str, ...]) -> ClusterFile | None:
    from paxos.connect import with_tls_options
    from paxos.security.errors import CredentialsInvalid

    try:
        return with_tls_options(target, {})
    except CredentialsInvalid as error:
        raise CommandError(Exit.USAGE, str(error)) from error


def configure_tls_and_proxy(cluster: ClusterFile, node: int | None = None) -> None:
    """Configure this process's TLS certificate and outbound proxy from a cluster file.

    Args:
        cluster: The cluster file.
        node: This process's node ID, or None for a client.
    """
    import transports

    transports.set_default_proxy(cluster.serving.connect_proxy)
    if cluster.tls is None:
        transports.set_default_credentials(None)
        return
    from paxos.cluster.credentials import credentials_of

    transports.set_default_credentials(credentials_of(cluster, node))


def target_from_cluster(cluster: ClusterFile, timeout_s: float, as_json: bool = False) -> Target:
    """Return all replicas of a cluster as a target."""
    from paxos.cluster.secret_use import with_secret
    from paxos.security.errors import CredentialsInvalid

    try:
        cluster = with_secret(cluster)
    except CredentialsInvalid as error:
        raise CommandError(Exit.USAGE, str(error)) from error
    configure_tls_and_proxy(cluster)
    urls = cluster.urls
    return Target(tuple(urls.values()), timeout_s, as_json, cluster.cluster, urls, cluster)


def read_cluster_file(config_file: Path) -> ClusterFile:
    """Read and validate a cluster file.

    Raises:
        CommandError: The file is unreadable or invalid.
    """
    from paxos import cluster

    try:
        return cluster.load(config_file)
    except cluster.ClusterFileInvalid as error:
        raise CommandError(Exit.USAGE, str(error)) from error

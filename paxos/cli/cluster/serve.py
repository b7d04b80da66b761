"""``paxos serve``: a process that runs one replica.

Prints the ready line, handles signals, and maps node failures to exit statuses. A node that stops
on its own always prints a message. Its exit status is then 0 only if it was removed from the
cluster and is no longer needed.
"""

from __future__ import annotations

import dataclasses
import json
import os
import signal
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import click
import trio

from paxos import service
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import (
    CONFIG_ENV_VAR,
    config_option,
    configure_tls_and_proxy,
    machines_option,
    read_cluster_file,
)
from paxos.cli.output import print_json
from paxos.cli.service_streams import use_nonblocking_streams
from paxos.cluster.machines import MachineInvalid
from paxos.cluster.tuning import read_tuning
from paxos.core.errors import ConfigurationInvalid, InvariantBroken, StatesDiffer
from paxos.formation.settings import (
    has_never_run,
    is_new_node,
    read_settings,
    reject_empty,
    tune_file_node,
)
from paxos.logging import setup as log_setup
from paxos.runtime.node import Node
from paxos.runtime.removal import Removal
from paxos.storage.base import DataDamaged, StorageError, StorageFailed, WrongIdentity
from paxos.support.exception_groups import unwrap_groups
from paxos.support.loop_clock import RealClock
from paxos.transport import TransportError
from transports import ENCRYPTED_AS
from transports.exposure import is_loopback

NodeRunner = Callable[[], Awaitable[tuple[int, Removal]]]
"""Runs a node until it is removed, and returns its ID and its removal."""

STOP_TIMEOUT_S = 4.0
"""Maximum time from a stop signal to exit.

Acknowledged writes are already durable, so a node that cannot shut down in time can safely exit.
"""

EXAMPLES = [
    (
        "run one of three nodes; start the others with their own --data and --url",
        "paxos serve --data a --url tcp://127.0.0.1:7001"
        " --peers tcp://127.0.0.1:7001,tcp://127.0.0.1:7002,tcp://127.0.0.1:7003",
    ),
    (
        "run a cluster of one, and log JSON",
        "paxos serve --data a --url tcp://127.0.0.1:7001 --log-format json",
    ),
    (
        "tolerate pauses of 2 seconds without an election",
        "paxos serve --data a --url tcp://127.0.0.1:7001 --set election_timeout_s=2",
    ),
    ("run node 1 of a cluster file", "paxos serve --config c/cluster.toml --node 1"),
]

EPILOG = """
Lost disks: a node that replaces itself keeps a bad log as node-N.old, in case you need it for
`paxos recover`. Delete that once the cluster is healthy. If the node already has two of them, it
stops, because its disk is probably faulty. If a lost disk comes back after its node was replaced,
the node on that disk joins under a new ID. A permanent learner that loses its disk comes back as a
new node, which may become a voter. So does a removed node whose directory you empty.

A running node may discover that another node has replaced it, or that its directory was rolled
back, for example to a disk snapshot. This command then rejoins by itself. An embedded node fails
with a StorageError, and rejoins when you restart the application.

Late volumes: if a volume is mounted after its node has started, a node that is still waiting uses
the volume. A node that is already serving stops, and uses it at its next start.

Wrong peer lists: an empty node joins a cluster only if that cluster has a member at the node's URL,
or if the peer list includes a majority of its voters. If a running node's list has a node of
another cluster, the node logs an error, and `paxos status --check` and `paxos doctor` fail. If half
of its peers are in another cluster, /readyz fails too.

A node whose URL is in no peer list, not even its own, waits, because it may be a test that
inherited PAXOS_PEERS. Two such nodes that run at once are treated as a scale-up: they join as
learners after 15 s, and become voters 60 s later. To keep test nodes out of the cluster, pass
peers=() to open_node.
"""


def log_options[F: Callable[..., Any]](command: F) -> F:
    """Add ``--log-format`` and ``--log-level`` to a long-running command."""
    log_format = click.option(
        "--log-format",
        type=click.Choice(["console", "json"]),
        default="console",
        show_default=True,
        help="Format of the log on standard error: human-readable, or one JSON object per line.",
    )
    log_level = click.option(
        "--log-level",
        type=click.Choice(list(log_setup.LEVELS)),
        default="info",
        show_default=True,
        help="Minimum level to log.",
    )
    return log_format(log_level(command))


def _parse_assignments(_context: object, _option: object, texts: tuple[str, ...]) -> dict[str, str]:
    parts = [text.partition("=") for text in texts]
    if not all(sign for _, sign, _ in parts):  # the text is not shown: it may have a password
        raise click.BadParameter("write KEY=VALUE, like --set election_timeout_s=2")
    return {key.strip(): value.strip() for key, _, value in parts}


@click.command(cls=CommandWithExamples, examples=EXAMPLES, epilog=EPILOG)
@click.option(
    "--data",
    metavar="DIR",
    help="This node's own directory, created if it is absent. Default: $PAXOS_DATA.",
)
@click.option(
    "--url",
    metavar="URL",
    help="The URL at which peers and clients reach this node. Default: $PAXOS_URL. With --node, "
    "it overrides the listen address in the cluster file, after `paxos member update N --url "
    "URL`. On a secure cluster, tcp:// and ws:// use TLS too.",
)
@click.option(
    "--peers",
    metavar="URL,...",
    help="The URLs of all nodes. Without any, the node is a cluster of one. Default: $PAXOS_PEERS.",
)
@click.option(
    "--listen",
    metavar="URL",
    help="The address to listen on, such as tcp://[::]:7001. Default: $PAXOS_LISTEN, or --url.",
)
@click.option(
    "--cluster",
    metavar="ID",
    help="Join only this cluster, and never form a new one. Set it in production after the first "
    "start. Default: $PAXOS_CLUSTER.",
)
@click.option(
    "--http",
    metavar="HOST:PORT",
    help="Address of the HTTP monitoring endpoints, such as 0.0.0.0:9101. Default: $PAXOS_HTTP.",
)
@click.option(
    "--archive",
    metavar="URL",
    help="Back up continuously to s3://BUCKET/PATH or a directory, the same on every node. Append "
    "?retention=30d to keep more than 7 days. The cluster remembers both; see `paxos policy`. "
    "Default: $PAXOS_ARCHIVE.",
)
@click.option(
    "--restore",
    metavar="latest|TIME",
    help="If every peer is empty, restore the archive up to its end, a time or a slot. A node that "
    "has data, or finds a cluster to join, ignores it. Default: $PAXOS_RESTORE.",
)
@click.option(
    "--tls-cert",
    metavar="FILE",
    help="The certificate for mutual TLS, or a bundle from `paxos cert init --shared`. Default: "
    "$PAXOS_TLS_CERT.",
)
@click.option(
    "--tls-key", metavar="FILE", help="Its key, if that is another file. Default: $PAXOS_TLS_KEY."
)
@click.option(
    "--tls-ca",
    metavar="FILE",
    help="The trusted CAs, unless it is a bundle. Default: $PAXOS_TLS_CA.",
)
@click.option(
    "--tls-names",
    metavar="NAME=IDENTITY,...",
    help="The identities of names from an outside CA, such as '*.shop.svc=node any'. Default: "
    "$PAXOS_TLS_NAMES.",
)
@click.option(
    "--tls-revoked", metavar="FILE", help="The revocation list. Default: $PAXOS_TLS_REVOKED."
)
@click.option(
    "--dev",
    is_flag=True,
    default=None,
    help="Development mode: keep the data of a cluster of one across edits of its code, with no "
    "new version. Default: $PAXOS_DEV.",
)
@click.option(
    "--set",
    "settings",
    metavar="KEY=VALUE",
    multiple=True,
    callback=_parse_assignments,
    help="Override a tuning key of cluster.toml, such as election_timeout_s=2. Repeatable. "
    "Default: its variable, such as $PAXOS_ELECTION_TIMEOUT_S. See docs/reference/settings.md.",
)
@machines_option("Add a state machine to the built-in ones. Repeatable.")
@config_option(required=False)
@click.option(
    "--node", type=int, metavar="N", help="Run this node of a cluster file, instead of --data."
)
@log_options
def serve(
    *,
    url: str | None,
    archive: str | None,
    dev: bool | None,
    settings: dict[str, str],
    machines: dict[str, str],
    config_file: Path | None,
    node: int | None,
    log_format: log_setup.LogFormat,
    log_level: str,
    **peer_options: str | None,
) -> None:
    """Run one replica until it is stopped.

    Give --data, --url and --peers, the same on every start. The nodes form a cluster once all peers
    are running. With public URLs and no archive, that also takes one `paxos bootstrap`. After that,
    a node with an empty or corrupt directory joins as a new member, and takes over the vote of its
    former self. A node that cannot proceed, such as one whose directory is from another URL, waits
    and logs what to do.

    For a cluster that `paxos init` created, give --config and --node instead.

    When the node is ready for clients, it prints one line of JSON to standard output, with the
    fields "event" ("ready"), "node", "listen" (its URL) and "applied_through" (a slot). Logs go to
    standard error. On SIGTERM or SIGINT, it exits with status 0 within 5 seconds.

    A node that was removed from the cluster exits with status 0 once a leader confirms that the
    node is no longer needed. It exits again if restarted. Before exiting, it prints a line with
    "event" ("removed"), "node", "configuration" (the version of the membership that excludes the
    node) and "text". Its data directory can then be deleted.

    Killing the process never loses an acknowledged write. If a disk write or fsync fails, the node
    exits with status 1; fix the disk and restart the node. If corruption may have destroyed the
    record of a Paxos promise, a node with peers replaces itself, and any other refuses to start,
    with status 5. With any other corruption, it starts and repairs its log from its peers.
    """
    if node is None:
        options = {**peer_options, "archive": archive}
        run = _runner_from_peers(config_file, url, machines, options, dev=dev, tuning=settings)
        corruption_hint = data_loss_hint = ""
    else:
        if dev:
            raise click.UsageError("give --node or --dev, not both")
        if machines or any(peer_options.values()):
            option = next((name for name, value in peer_options.items() if value), "machine")
            raise click.UsageError(f"give --node or --{option.replace('_', '-')}, not both")
        run = _runner_from_file(config_file, node, url, archive, settings)
        replace_command = f"paxos member replace {node} --url URL NEW_DIR"
        corruption_hint = (
            "`paxos inspect DATA_DIR` shows the remaining data. Replace the node:"
            f" {replace_command}"
        )
        data_loss_hint = (
            "If this node's data is lost, replace the node, on this machine or"
            f" another: {replace_command}"
        )
    use_nonblocking_streams(
        lambda lines, reason: json.dumps({"event": "lost", "lines": lines, "detail": reason}),
        lambda lines, reason: log_setup.format_log_line(
            log_format, "log lines were lost", code="log_lines_dropped", lines=lines, why=reason
        ),
    )
    log_setup.configure(log_format, log_level)
    with translate_node_errors(corruption_hint, data_loss_hint):
        # Development mode can stop only this clock, so that a breakpoint expires no lease.
        trio.run(_serve_until_stopped, run, clock=RealClock())


def _runner_from_peers(
    config_file: Path | None,
    url: str | None,
    machines: dict[str, str],
    options: dict[str, Any],
    *,
    dev: bool | None,
    tuning: dict[str, str],
) -> NodeRunner:
    from paxos import peer_node  # lazy: a node of a cluster file needs no formation

    has_data_directory = options["data"] or os.environ.get("PAXOS_DATA")
    if config_file is not None or (os.environ.get(CONFIG_ENV_VAR) and not has_data_directory):
        raise click.UsageError("a cluster file needs --node N; a peer list needs --data instead")
    try:
        settings = read_settings(url=url, dev=dev, settings=tuning, **options)
        if is_new_node(settings.data):
            reject_empty({f"--{name.replace('_', '-')}": value for name, value in options.items()})
    except ConfigurationInvalid as error:
        raise click.UsageError(str(error)) from error
    return partial(peer_node.serve, dataclasses.replace(settings, classes=machines), _print_ready)


def _runner_from_file(
    config_file: Path | None,
    node: int,
    url: str | None,
    archive: str | None,
    tuning: dict[str, str],
) -> NodeRunner:
    config_path = config_file or os.environ.get(CONFIG_ENV_VAR)
    if not config_path:
        raise click.UsageError(
            f"--node needs a cluster file: give --config, or set {CONFIG_ENV_VAR} to the"
            " cluster.toml"
        )
    cluster = read_cluster_file(Path(config_path))
    try:
        cluster = tune_file_node(cluster, node, read_tuning(tuning))
        if has_never_run(cluster.data_directory(node)):
            reject_empty({"--archive": archive})
    except ConfigurationInvalid as error:
        raise click.UsageError(str(error)) from error
    configure_tls_and_proxy(cluster, node)

    async def run() -> tuple[int, Removal]:
        return node, await service.serve(cluster, node, _print_ready, url, archive=archive)

    return run


async def _serve_until_stopped(run: NodeRunner) -> None:
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(stop_on_signal, signals, nursery.cancel_scope)
            node, removal = await run()
            print_json(
                {
                    "event": "removed",
                    "node": node,
                    "configuration": removal.version,
                    "text": str(removal),
                }
            )
            nursery.cancel_scope.cancel()


async def stop_on_signal(signals: Any, cancel_scope: trio.CancelScope) -> None:
    """Cancel ``cancel_scope`` on a signal, and force an exit after ``STOP_TIMEOUT_S``."""
    async for number in signals:
        log_setup.logger().info("stopping", code="stopping", signal=signal.Signals(number).name)
        signal.signal(signal.SIGALRM, _force_exit)
        signal.setitimer(signal.ITIMER_REAL, STOP_TIMEOUT_S)
        cancel_scope.cancel()


def _force_exit(*_: object) -> None:
    os._exit(Exit.DONE)


def warn_if_exposed(url: str, rights: str, advice: str) -> None:
    """Log a warning if ``url`` is a plaintext port that other machines can reach.

    ``rights`` says what any client can do there.
    """
    parts = urlsplit(url)
    if parts.scheme in (*ENCRYPTED_AS, "http") and not is_loopback(parts.hostname or ""):
        log_setup.logger().warning(
            f"NOT ENCRYPTED: any client that reaches this port can {rights}",
            code="not_encrypted",
            url=url,
            advice=advice,
        )


def _print_ready(node: Node) -> None:
    warn_if_exposed(
        node.url,
        "read and change everything, and join as a node",
        "give the cluster a secret, and unset PAXOS_PLAINTEXT; see docs/operate/security.md",
    )
    print_json(
        {
            "event": "ready",
            "node": node.id,
            "listen": node.url,
            "applied_through": node.applied_through,
        }
    )


@contextmanager
def translate_node_errors(corruption_hint: str, data_loss_hint: str) -> Iterator[None]:
    """Translate a fatal node error into a message, a hint and an exit status.

    Args:
        corruption_hint: The hint for corrupt data.
        data_loss_hint: The hint for a data directory with the wrong identity.
    """
    try:
        with unwrap_groups():
            yield
    except DataDamaged as error:
        raise CommandError(Exit.CORRUPT, str(error), corruption_hint) from error
    except WrongIdentity as error:
        raise CommandError(Exit.USAGE, str(error), data_loss_hint) from error
    except StorageFailed as error:
        raise CommandError(
            Exit.REFUSED,
            f"the node stopped because its disk failed: {error}",
            "No acknowledged write is lost. Fix the disk, then restart the node.",
        ) from error
    except StatesDiffer as error:
        raise CommandError(
            Exit.REFUSED,
            f"the node stopped because its state diverged from the other replicas: {error}",
            "`paxos inspect DATA_DIR` shows its data;"
            " see docs/operate/recovery.md#when-replicas-disagree.",
        ) from error
    except InvariantBroken as error:
        raise CommandError(
            Exit.REFUSED,
            f"the node stopped because an internal invariant was violated: {error}",
            "This is a bug. Keep the data directory, and report it.",
        ) from error
    except MemoryError as error:
        if not (notes := getattr(error, "__notes__", None)):
            raise  # no command is to blame, so only the traceback can tell the cause
        raise CommandError(Exit.REFUSED, f"MemoryError: {notes[0]}", *notes[1:]) from error
    except MachineInvalid as error:  # it has a line for each finding
        raise CommandError(Exit.USAGE, *str(error).splitlines()) from error
    except (StorageError, TransportError, ConfigurationInvalid) as error:
        raise CommandError(Exit.USAGE, str(error)) from error

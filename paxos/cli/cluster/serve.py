"""``paxos serve``: a process that runs one replica.

Prints the ready line, handles signals, and maps node failures to exit statuses. A node that stops
on its own always prints a message. Its exit status is then 0 only if it was removed from the
cluster and is no longer needed.
"""

from __future__ import annotations

import ipaddress
import json
import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import urlsplit

import click
import trio

from paxos import service
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import config_option, read_cluster, use_certificate
from paxos.cli.output import print_json
from paxos.cli.service_streams import serve_streams
from paxos.cluster import ClusterFile
from paxos.core.errors import ConfigurationInvalid, InvariantBroken, StatesDiffer
from paxos.exception_groups import plain_errors
from paxos.logging import setup as log_setup
from paxos.runtime.node import Node
from paxos.storage.base import DataDamaged, StorageError, StorageFailed, WrongIdentity
from paxos.transport import TransportError
from transports import ENCRYPTED_AS

F = TypeVar("F", bound=Callable[..., Any])

STOP_TIMEOUT_S = 4.0
"""Maximum time from a stop signal to exit.

Acknowledged writes are already durable, so a node that cannot shut down in time can safely exit.
"""

EXAMPLES = [
    (
        "run node 1; start the other nodes the same way",
        "paxos serve --config c/cluster.toml --node 1",
    ),
    (
        "log JSON, for example under a service manager",
        "paxos serve --config c/cluster.toml --node 1 --log-format json",
    ),
]


def log_options(command: F) -> F:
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


@click.command(cls=CommandWithExamples, examples=EXAMPLES)
@config_option()
@click.option("--node", type=int, required=True, metavar="N", help="ID of the node to run.")
@click.option(
    "--url",
    metavar="URL",
    help="Override the listen address in the cluster file, after `paxos member update N --url "
    "URL`. On a secure cluster, tcp:// and ws:// use TLS too.",
)
@log_options
def serve(
    config_file: Path,
    node: int,
    url: str | None,
    log_format: log_setup.LogFormat,
    log_level: str,
) -> None:
    """Run one replica until it is stopped.

    When the node is ready for clients, it prints one line of JSON to standard output, with the
    fields "event" ("ready"), "node", "listen" (its URL) and "applied_through" (a slot). Logs go to
    standard error. On SIGTERM or SIGINT, it exits with status 0 within 5 seconds.

    A node that was removed from the cluster exits with status 0 once a leader confirms that the
    node is no longer needed. It exits again if restarted. Before exiting, it prints a line with
    "event" ("removed"), "node", "configuration" (the version of the membership that excludes the
    node) and "text". Its data directory can then be deleted.

    Killing the process never loses an acknowledged write. If a disk write or fsync fails, the node
    exits with status 1; fix the disk and restart the node. If corruption may have destroyed the
    record of a Paxos promise, the node refuses to start, with status 5. With any other corruption,
    it starts and repairs its log from its peers.
    """
    cluster = read_cluster(config_file)
    serve_streams(
        lambda lines, why: json.dumps({"event": "lost", "lines": lines, "detail": why}),
        lambda lines, why: log_setup.log_line(
            log_format, "log lines were lost", lines=lines, why=why
        ),
    )
    log_setup.configure(log_format, log_level)
    use_certificate(cluster, node)
    replace = f"paxos member replace {node} --url URL NEW_DIR"
    with exit_statuses(
        f"`paxos inspect DATA_DIR` shows the remaining data. Replace the node: {replace}",
        f"If this node's data is lost, replace the node, on this machine or another: {replace}",
    ):
        trio.run(_serve_until_stopped, cluster, node, url)


async def _serve_until_stopped(cluster: ClusterFile, node: int, url: str | None) -> None:
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(stop_on_signal, signals, nursery.cancel_scope)
            removal = await service.serve(cluster, node, _print_ready, url)
            print_json(
                {
                    "event": "removed",
                    "node": node,
                    "configuration": removal.version,
                    "text": str(removal),
                }
            )
            nursery.cancel_scope.cancel()


async def stop_on_signal(signals: Any, serving: trio.CancelScope) -> None:
    """Cancel ``serving`` on a signal, and force an exit after ``STOP_TIMEOUT_S``."""
    async for number in signals:
        log_setup.logger().info("stopping", signal=signal.Signals(number).name)
        signal.signal(signal.SIGALRM, _end_now)
        signal.setitimer(signal.ITIMER_REAL, STOP_TIMEOUT_S)
        serving.cancel()


def _end_now(*_: object) -> None:
    os._exit(Exit.DONE)


def is_open(url: str) -> bool:
    """Whether ``url`` is a plaintext port that other machines can reach."""
    parts = urlsplit(url)
    if parts.scheme not in ENCRYPTED_AS or not parts.hostname:
        return False
    try:
        return not ipaddress.ip_address(parts.hostname).is_loopback
    except ValueError:
        return True


def warn_if_open(url: str) -> None:
    """Log a warning if other machines can reach the node without authentication."""
    if is_open(url):
        log_setup.logger().warning(
            "NOT ENCRYPTED: whoever reaches this port can read and change everything, and join as"
            " a node",
            url=url,
            advice="use `paxos init --secure` for a new cluster, or `paxos cert found` to add "
            "certificates to this one; see docs/security.md",
        )


def _print_ready(running: Node) -> None:
    warn_if_open(running.url)
    print_json(
        {
            "event": "ready",
            "node": running.id,
            "listen": running.url,
            "applied_through": running.applied_through,
        }
    )


@contextmanager
def exit_statuses(damaged: str, lost: str) -> Iterator[None]:
    """Translate a fatal node error into a message, a hint and an exit status.

    Args:
        damaged: The hint for corrupt data.
        lost: The hint for a data directory with the wrong identity.
    """
    try:
        with plain_errors():
            yield
    except DataDamaged as error:
        raise CommandError(Exit.DAMAGED, str(error), damaged) from error
    except WrongIdentity as error:
        raise CommandError(Exit.USAGE, str(error), lost) from error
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
            "`paxos inspect DATA_DIR` shows its data; see docs/operations.md for the next steps.",
        ) from error
    except InvariantBroken as error:
        raise CommandError(
            Exit.REFUSED,
            f"the node stopped because an internal invariant was violated: {error}",
            "This is a bug. Keep the data directory, and report it.",
        ) from error
    except (StorageError, TransportError, ConfigurationInvalid) as error:
        raise CommandError(Exit.USAGE, str(error)) from error

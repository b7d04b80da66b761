"""``paxos edge``: a site's own copy of a part of the configuration, as the purpose of a process."""

from __future__ import annotations

import json
import signal
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from pathlib import Path

import click
import trio

from paxos.cli.cluster.serve import exit_statuses, is_open, log_options, stop_when_told
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import read_cluster, show_certificate, show_certificate_for
from paxos.cli.output import print_json
from paxos.cli.service_streams import serve_streams
from paxos.cli.task.options import SIZE
from paxos.edge import site
from paxos.logging import setup as log_setup
from paxos.runtime.node import Node

EXAMPLES = [
    (
        "follow what concerns site 7, and what concerns all",
        "paxos edge --upstream cluster.toml --scope site-7/ --scope global/ --data ./edge",
    ),
    (
        "by the URLs of two replicas, for all machines of the site",
        "paxos edge --upstream ws://a:7001,ws://b:7001 --scope site-7/ --data ./edge"
        " --listen tcp://0.0.0.0:7101",
    ),
    (
        "let the site win where both have changed a camera's settings",
        "paxos edge --upstream cluster.toml --scope site-7/ --data ./edge"
        " --rule site-7/cams/=site-wins",
    ),
    (
        "let edges in other buildings follow this one",
        "paxos edge --upstream cluster.toml --scope site-7/ --data ./edge"
        " --pass-on tcp://0.0.0.0:7102",
    ),
    (
        "in such a building",
        "paxos edge --upstream cluster.toml --scope site-7/hall-2/ --data ./hall-2"
        " --via tcp://10.0.7.1:7102",
    ),
]


@click.command(cls=CommandWithExamples, examples=EXAMPLES)
@click.option(
    "--upstream",
    required=True,
    metavar="FILE|URL,...",
    help="What to follow: a cluster.toml, or URLs of replicas. With URLs, the certificate is the"
    " one that $PAXOS_CONFIG names.",
)
@click.option(
    "--scope",
    "scopes",
    multiple=True,
    required=True,
    metavar="PREFIX",
    help="Follow the keys that begin so; may be repeated.",
)
@click.option(
    "--data",
    type=click.Path(file_okay=False, path_type=Path),
    required=True,
    metavar="DIR",
    help="The edge's own directory, made at the first start. Never copy it.",
)
@click.option(
    "--listen",
    default=site.LISTEN,
    show_default=True,
    metavar="URL",
    help="Where clients connect: tcp://, ws://, or unix:///path/of/a/socket. It has no TLS and no"
    " authentication, even if the cluster is secure.",
)
@click.option(
    "--pass-on",
    default="",
    metavar="URL",
    help="Where other edges may follow this one, and get through to the cluster.",
)
@click.option(
    "--via",
    default="",
    metavar="URL",
    help="Follow another edge, by the URL of its --pass-on, and reach the cluster through it.",
)
@click.option(
    "--rate",
    callback=SIZE,
    default="256KiB",
    show_default=True,
    metavar="SIZE",
    help="Fetch no more than this per second.",
)
@click.option(
    "--rule",
    "rules",
    multiple=True,
    metavar="PREFIX=RULE",
    help="Who wins if a write of the site comes too late: refuse (the cluster, as without a rule), "
    "last-writer or site-wins. May be repeated; the longest prefix counts.",
)
@log_options
def edge(
    *,
    upstream: str,
    scopes: tuple[str, ...],
    data: Path,
    listen: str,
    pass_on: str,
    via: str,
    rate: int,
    rules: tuple[str, ...],
    log_format: log_setup.LogFormat,
    log_level: str,
) -> None:
    """Keep a site's own copy of a part of the configuration, and answer from it.

    `paxos config get`, `list`, `watch` and every client work against it as against a replica, also
    while the cluster is out of reach and after a restart without a link. Writes are kept until the
    cluster has them. `paxos worker` and `paxos task` reach the cluster through it.

    Once it answers it prints one JSON object on a line of standard output, with "event" ("ready"),
    "listen" (its URL) and "scope". SIGTERM and SIGINT end it with status 0, within 5 seconds.
    """
    serve_streams(
        lambda lines, why: json.dumps({"event": "lost", "lines": lines, "detail": why}),
        lambda lines, why: log_setup.log_line(
            log_format, "log lines were lost", lines=lines, why=why
        ),
    )
    log_setup.configure(log_format, log_level)
    anew = (
        f"Move {data} aside, and start the edge again: it fetches a new copy. Writes that still"
        " waited for the cluster are not in that."
    )
    with exit_statuses(anew, anew):
        if "://" in upstream:
            show_certificate_for(url.strip() for url in upstream.split(","))
        else:
            show_certificate(read_cluster(Path(upstream)))
        opening = partial(
            site.open_edge,
            upstream,
            data,
            scope=scopes,
            listen=listen,
            pass_on=pass_on,
            via=via,
            rate=rate,
            rules=_named(rules),
        )
        trio.run(_run_until_told, opening, scopes, pass_on)


def _named(rules: tuple[str, ...]) -> dict[str, str]:
    """Return rules by prefix."""
    for rule in rules:
        if "=" not in rule:
            raise CommandError(
                Exit.USAGE, f"--rule {rule!r} is not PREFIX=RULE", "Write site-7/=last-writer."
            )
    return {prefix: rule for prefix, _, rule in (each.rpartition("=") for each in rules)}


def _warn_of_open_ports(listen: str, pass_on: str) -> None:
    """An edge has no TLS listener, even if its cluster is secure."""
    for url, may in (
        (listen, "read and write with this edge's permissions"),
        (pass_on, "read this edge's copy"),
    ):
        if is_open(url):
            log_setup.logger().warning(
                f"NOT ENCRYPTED: any client that reaches this port can {may}",
                url=url,
                advice="listen on loopback, or restrict the port with a firewall or a VPN",
            )


async def _run_until_told(
    opening: Callable[[], AbstractAsyncContextManager[Node]], scopes: tuple[str, ...], pass_on: str
) -> None:
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(stop_when_told, signals, nursery.cancel_scope)
            async with opening() as node:
                _warn_of_open_ports(node.url, pass_on)
                print_json({"event": "ready", "listen": node.url, "scope": list(scopes)})
                await trio.sleep_forever()

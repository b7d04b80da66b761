"""The ``--host`` option of the commands that bootstrap a cluster."""

from __future__ import annotations

import re

import click


def _parse_hosts(_context: object, _parameter: object, values: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(_parse_host(each.strip()) for text in values for each in text.split(","))


def _parse_host(text: str) -> str:
    """Return a host name or address in URL form, with brackets around an IPv6 address."""
    if re.fullmatch(r"[\w.-]+|\[[^]]+\]", text):
        return text
    if text.count(":") > 1 and "/" not in text and "[" not in text:
        return f"[{text}]"
    raise click.UsageError(
        f"--host {text!r} is not a host name or address such as a.example or 10.0.0.7; set "
        "the port with --base-port and the scheme with --transport"
    )


hosts_option = click.option(
    "--host",
    "hosts",
    multiple=True,
    callback=_parse_hosts,
    metavar="NAME",
    help="Instead of --replicas: a replica's host name or address, as the other replicas reach "
    "it. Repeat for each replica. All listen on --base-port. DIR gets one subdirectory per "
    "host.",
)

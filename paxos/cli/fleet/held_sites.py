"""The sites whose sent commands are held, for ``paxos status`` and ``doctor`` at the cluster."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

import trio

from paxos.cli.connect import open_client
from paxos.cli.options import Target
from paxos.core.state_machine import CommandFailed
from paxos.errors import RequestRefused
from paxos.fleet.sites import SiteStatusReader
from paxos.operations.diagnostics import Diagnostic
from paxos.operations.live import STATUS_TIMEOUT_S
from statemachines.common.requests import AnswerInvalid

LISTED_SITES_MAX: Final = 10


async def read_held_sites(
    target: Target, url: str, timeout_s: float = STATUS_TIMEOUT_S
) -> dict[str, str] | None:
    """Return the cause of each site's hold, or None if the node at ``url`` takes too long."""
    # An edge or a node of release 1.1.0 lists every key, which must not delay the status.
    with trio.move_on_after(timeout_s):
        try:
            async with open_client(replace(target, endpoints=(url,), file=None)) as client:
                client._connector.level_check.is_enabled = False  # a status works at any level
                return await SiteStatusReader(client, level="local").read_holds()
        except CommandFailed, AnswerInvalid:
            return {}  # the cluster has no configuration store that this caller may read
        except RequestRefused:
            return None
    return None


def describe_held_sites(causes: Mapping[str, str] | None) -> list[Diagnostic]:
    """Return the diagnostic. It is not urgent: checks gate deployments, and one may be the fix."""
    if causes is None:
        return [Diagnostic("edge sites could not be checked in time; `paxos fleet` shows them")]
    labels = [f"{site or '(all)'} ({cause})" for site, cause in causes.items()]
    text = f"sent commands are held at {', '.join(labels[:LISTED_SITES_MAX])}"
    if len(labels) > LISTED_SITES_MAX:
        text += f" and {len(labels) - LISTED_SITES_MAX} more sites, which `paxos fleet` lists"
    return [Diagnostic(text, "Run `paxos edge queue` at each of these sites.")] if labels else []

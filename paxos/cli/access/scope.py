"""The state machine that a grant applies to if the command line names none.

In the ACL, a grant without a state machine applies to all of them, so the key prefix ``site-7``
would also match the task kind ``site-7``. The command line therefore names one.
"""

from __future__ import annotations

from dataclasses import replace

import click

from paxos.cli.connect import open_client
from paxos.cli.options import Target
from paxos.client.grant_advice import CONFIG_MACHINE, KEY_PERMISSIONS
from paxos.core.acl import ACCESS, read_answer
from paxos.core.state_machine import CommandFailed
from paxos.errors import RequestRefused
from paxos.operations.diagnostics import Diagnostic
from paxos.operations.live import STATUS_TIMEOUT_S
from statemachines.common.client import machine_names as machine_names

_TASK_LOG_CLASS_PATH = "statemachines.task_log:TaskLog"

LISTED_GRANTS_MAX = 10
"""The most grants that one diagnostic names."""


def task_log_names(target: Target) -> list[str]:
    """Return the names of the cluster's task logs."""
    if target.file is None:
        return ["tasks"]
    return [name for name, kind in target.file.machines.items() if kind == _TASK_LOG_CLASS_PATH]


async def default_grant_machine(target: Target) -> str:
    """Return the configuration store, or else the only state machine that a path can refer to."""
    async with open_client(target) as client:
        names = await machine_names(client)
    if CONFIG_MACHINE in names:
        return CONFIG_MACHINE
    candidates = [name for name in names if name not in task_log_names(target)] or names
    if len(candidates) > 1:
        raise click.UsageError(f"give --machine with one of {', '.join(names)}")
    return candidates[0]


async def check_unscoped_grants(target: Target, urls: tuple[str, ...]) -> list[Diagnostic]:
    """Report the grants for a path that apply to several state machines, asking ``urls``."""
    reachable = replace(target, endpoints=urls, file=None)
    try:
        async with open_client(reachable, STATUS_TIMEOUT_S) as client:
            client._connector.level_check.is_enabled = False  # a status works at any level
            _, acl = read_answer((await client.read(ACCESS, b"all", level="local")).data)
            names = await machine_names(client)
    except CommandFailed:
        return []  # only an authenticated administrator may see grants
    except RequestRefused as error:
        return [Diagnostic(f"the grants could not be checked: {error.reason}")]
    # Of the permissions for keys, a task log uses only read.
    stores = [name for name in names if name not in task_log_names(target)]
    unscoped_grants = [
        str(grant)
        for grant in sorted(acl.grants)
        if grant.path
        and not grant.machine
        and grant.right in KEY_PERMISSIONS
        and len(names if grant.right == "read" else stores) > 1
    ]
    if not unscoped_grants:
        return []
    omitted_note = (
        f"; and {len(unscoped_grants) - LISTED_GRANTS_MAX} more"
        if len(unscoped_grants) > LISTED_GRANTS_MAX
        else ""
    )
    text = (
        f"these grants apply to their path in every state machine ({', '.join(names)}):"
        f" {'; '.join(unscoped_grants[:LISTED_GRANTS_MAX])}{omitted_note}"
    )
    remedy = (
        "for each, run `paxos access grant WHO RIGHT PATH --machine NAME`, then"
        " `paxos access revoke WHO RIGHT PATH --machine ''`"
    )
    return [Diagnostic(text, remedy)]

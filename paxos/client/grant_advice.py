"""Correction of the ``paxos access grant`` command that a permission error advises.

The text of such an error is replicated state, so replicas cannot change it. It names the permission
that was missing, which is not always one that can be granted.
"""

from __future__ import annotations

import re
import shlex
from itertools import takewhile

from paxos.core.acl import ADMINISTER, IMPERSONATE, MEMBER, PATH_CHARS_MAX, Grant, grant_fault
from paxos.core.acl import KEY_PERMISSIONS as KEY_PERMISSIONS

CONFIG_MACHINE = "config"
"""The state machine that ``paxos access`` assumes for ``KEY_PERMISSIONS`` on a path."""

_GRANT_HINT_PATTERN = re.compile(
    r"(.*?; an administrator can )(allow it|grant some): paxos access grant (.+)", re.DOTALL
)


def fix_grant_hint(reason: str) -> str:
    """Return a permission error with advice that the command line accepts."""
    match = _GRANT_HINT_PATTERN.fullmatch(reason)
    missing = _parse_grant(match[3]) if match else None
    if match is None or missing is None:
        return reason
    if missing.path and missing.right in KEY_PERMISSIONS:
        _, separator, machine = match[1].partition(f" may not {missing.right} {missing.path} in ")
        machine = machine.removesuffix("; an administrator can ")
        if separator and machine != CONFIG_MACHINE:
            missing = missing._replace(machine=machine)
    grant, action = narrowest_grant(missing), match[2]
    if grant.right != ADMINISTER and grant.path != missing.path.removesuffix("/"):
        action = "allow a parent path"
    return f"{match[1]}{action}: {grant_command(grant)}"


def grant_command(grant: Grant) -> str:
    """Return the command that creates ``grant``."""
    if not (grant.who.startswith("-") or grant.path.startswith("-")):
        return f"paxos access grant {grant}"
    machine = f"--machine {shlex.quote(grant.machine)} " if grant.machine else ""
    return f"paxos access grant {machine}-- {grant._replace(machine='')}"


def _parse_grant(arguments: str) -> Grant | None:
    """Invert ``str(grant)``. Return None for any other text, such as corrected advice."""
    try:
        words = shlex.split(arguments)
    except ValueError:
        return None
    if "--" in words[:3:2]:
        return None
    match words:
        case [principal, permission]:
            return Grant(principal, permission)
        case [principal, permission, path]:
            return Grant(principal, permission, "", path)
        case [principal, permission, "--machine", machine]:
            return Grant(principal, permission, machine)
    return None


def narrowest_grant(missing: Grant) -> Grant:
    """Return the narrowest valid grant that covers ``missing``."""
    if missing.right == ADMINISTER:
        return Grant(missing.who, ADMINISTER)
    if missing.right in (IMPERSONATE, MEMBER):
        return missing
    root = "/" if missing.path.startswith("/") else ""
    parts = missing.path[: PATH_CHARS_MAX + 1].removeprefix(root).split("/")
    # The command line rejects a * segment, because it looks like a wildcard.
    segments = list(takewhile(lambda each: each not in ("", "*"), parts))
    while segments and grant_fault(missing._replace(path=root + "/".join(segments))):
        segments.pop()
    return missing._replace(path=root + "/".join(segments) if segments else "")

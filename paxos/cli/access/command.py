"""``paxos access``: grant, revoke, list and explain rights, and tell who changed them.

Only translates arguments to ``paxos.client.access`` and answers to lines. Whether something is
allowed is decided by the replicas; ``explain`` asks them for the rights and applies the same rule.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import TypeVar

import click

from paxos.cli.connect import open_client, run
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples, GroupWithExamples
from paxos.cli.options import Target, client_options
from paxos.cli.output import print_json, print_line, print_table, warn
from paxos.client.access import Access
from paxos.core.acl import (
    ACCESS,
    ADMINISTER,
    BEARER,
    EVERYONE,
    GROUP,
    PLAIN_RIGHTS,
    Grant,
    grant_fault,
)
from paxos.core.state_machine import CommandFailed, Need
from paxos.security.tokens import hash_of, new_token

T = TypeVar("T")

_TASK_LOG = "statemachines.task_log:TaskLog"

EXAMPLES = [
    ("the first right is your own", "paxos access grant admin administer"),
    (
        "alice may read and write a site's configuration",
        "paxos access grant alice read,write site-7",
    ),
    ("from now on only who was granted something may do it", "paxos access revoke everyone"),
    ("may she?", "paxos access explain alice write site-7/cam-3/fps"),
]


@click.group(cls=GroupWithExamples, examples=EXAMPLES)
def access() -> None:
    """Say who may do what.

    Rights are granted to the names in certificates, so they need a cluster that `paxos init
    --secure` founded. Without any, everybody who gets in may do everything. The rights are read,
    write, lease, submit, claim, and administer, which includes all others.
    """


who_argument = click.argument("who", metavar="WHO")
path_argument = click.argument("path", metavar="[PATH]", default="")
machine_option = click.option(
    "--machine", default="", metavar="NAME", help="Only in this state machine. Default: in all."
)


def _meant(who: str, rights: str, path: str, machine: str) -> list[Grant]:
    """Return the grants that the arguments mean; refuse what cannot be."""
    path = path.removeprefix(GROUP).removesuffix("/")
    grants = [Grant(who, right.strip(), machine, path) for right in rights.split(",")]
    for grant in grants:
        if fault := grant_fault(grant):
            raise click.UsageError(fault)
    return grants


def _refuse_slips(target: Target, who: str, path: str, machine: str) -> None:
    """Refuse a grant that would be taken, and allow nothing of what was meant."""
    if "*" in path.split("/"):
        raise click.UsageError(
            "a path has no wildcards, and counts for all below it: leave out * and what follows"
        )
    if "," in who.replace(", ", ""):  # "Doe, Jane" is one, in a company's certificate
        raise click.UsageError("WHO is one name: grant each its rights, or grant them to a group")
    if machine and target.file is not None and machine not in target.file.machines:
        known = ", ".join(target.file.machines)
        raise click.UsageError(f"there is no state machine {machine!r}: there are {known}")


@access.command(
    cls=CommandWithExamples,
    examples=[
        (
            "read and write below site-7, and not site-70",
            "paxos access grant alice read,write site-7",
        ),
        ("submit tasks of one kind", "paxos access grant alice submit resize"),
        ("work for the task log", "paxos access grant press-7 claim"),
        ("a group, and who is in it", "paxos access grant group:cameras write cameras"),
        ("", "paxos access grant cam-3 member cameras"),
        ("everybody who shows a certificate", "paxos access grant everyone read public"),
    ],
)
@who_argument
@click.argument("rights", metavar="RIGHT[,RIGHT...]")
@path_argument
@machine_option
@client_options
def grant(target: Target, *, who: str, rights: str, path: str, machine: str) -> None:
    """Let WHO do something, at PATH and below.

    WHO is the name in a certificate, "node 3" for a node's, group:NAME, or everyone. PATH is a key
    of the configuration or the beginning of one, by whole segments, or a kind of task. Without PATH
    the right counts everywhere.

    The first right must be your own, to administer. So that nothing stops, everyone keeps all
    others: revoke those once you have granted what is needed.
    """
    grants = _meant(who, rights, path, machine)
    _refuse_slips(target, who, path, machine)

    async def change(rights: Access) -> list[Grant]:
        told = await rights.everything()
        first = not told.rights.grants
        if first and grants[0] != Grant(told.me, ADMINISTER):
            raise CommandError(
                Exit.REFUSED,
                "there are no rights yet: everybody who gets in may do everything",
                f"Begin with your own: paxos access grant {Grant(told.me, ADMINISTER)}",
            )
        kept = [Grant(EVERYONE, right) for right in PLAIN_RIGHTS] if first else []
        await rights.grant(*grants, *kept)
        return kept

    kept = _ask(target, change)
    _tell(target, "granted", [*grants, *kept])
    if kept:
        warn("everyone may still do all but administer: `paxos access revoke everyone` ends that")


@access.command(
    cls=CommandWithExamples,
    examples=[
        ("one right", "paxos access revoke alice write site-7"),
        ("all that she was granted", "paxos access revoke alice"),
        ("she leaves a group", "paxos access revoke alice member cameras"),
    ],
)
@who_argument
@click.argument("rights", metavar="[RIGHT,...]", default="")
@path_argument
@machine_option
@client_options
def revoke(target: Target, *, who: str, rights: str, path: str, machine: str) -> None:
    """Take back what was granted to WHO: one grant, or all.

    Counts at once, for open connections and waiting watches too. A right that WHO has by a group,
    or as everyone has it, stays: `paxos access explain` says where it comes from.
    """
    wanted = _meant(who, rights, path, machine) if rights else []

    async def change(rights: Access) -> list[Grant]:
        gone = wanted
        if not gone:
            told = await rights.everything()
            gone = sorted(each for each in told.rights.grants if each.who == who)
        if not gone:
            raise CommandError(
                Exit.REFUSED, f"{who} was granted nothing", "`paxos access list` shows who was."
            )
        await rights.revoke(*gone)
        return gone

    _tell(target, "revoked", _ask(target, change))


@access.command(
    cls=CommandWithExamples,
    examples=[("for a build that cannot keep a certificate", "paxos access token builds")],
)
@click.argument("name", metavar="NAME")
@client_options
def token(target: Target, *, name: str) -> None:
    """Make a token for a program that cannot have a certificate, and print it once.

    Whoever has it is NAME, and may do what NAME was granted. The cluster keeps only its hash.
    Give it to the program in the variable PAXOS_TOKEN, with a copy of the cluster.toml and of
    tls/authority.pem: neither is secret. It counts until `paxos access revoke NAME`.
    """
    made = new_token()
    granted = Grant(name, BEARER, "", hash_of(made))
    if fault := grant_fault(granted):
        raise click.UsageError(fault)

    async def grant_it(rights: Access) -> None:
        await rights.grant(granted)

    _ask(target, grant_it)
    if target.json:
        print_json({"who": name, "token": made})
    else:
        print_line(made)


@access.command(
    "list",
    cls=CommandWithExamples,
    examples=[("everybody's", "paxos access list"), ("your own", "paxos access list --mine")],
)
@click.option("--mine", is_flag=True, help="Only yours, by groups too. Anybody may ask for those.")
@client_options
def list_(target: Target, *, mine: bool) -> None:
    """Show who was granted what. Administrators see all, others only what is theirs."""
    told = _ask(target, Access.mine if mine else Access.everything)
    grants = sorted(told.rights.grants)
    if target.json:
        for each in grants:
            print_json(_fields(each))
        return
    if not grants:
        warn(
            f"{told.me} has no rights"
            if mine
            else "there are no rights: everybody may do everything"
        )
        return
    rows = [[each.who, each.right, each.path or "-", each.machine or "-"] for each in grants]
    print_table(("who", "right", "path", "machine"), rows, spare=("machine",))


@access.command(
    cls=CommandWithExamples,
    examples=[
        ("and by which grant?", "paxos access explain alice write site-7/cam-3/fps"),
        ("for a script: status 1 says no", "paxos access explain alice submit resize --json"),
    ],
)
@who_argument
@click.argument("right", metavar="RIGHT")
@path_argument
@machine_option
@client_options
def explain(target: Target, *, who: str, right: str, path: str, machine: str) -> None:
    """Say whether WHO may do something, and which grant allows it.

    Ends with status 1 if not. Anybody may ask about himself.
    """
    (asked,) = _meant(who, right, path, machine)

    async def find() -> tuple[bool, Grant | None]:
        async with open_client(target) as client:
            with _names_needed():
                told = await Access(client).mine()
                if told.me != who or not told.rights.grants:
                    told = await Access(client).everything()
            told.rights.feature = (await client.governing()).configuration.feature
        if target.file is not None:
            machines = target.file.machines
            told.rights.task_logs = [name for name in machines if machines[name] == _TASK_LOG]
        need = Need(asked.right, asked.path)
        return bool(told.rights.grants), told.rights.why(who, machine, need)

    has_rights, found = run(find)
    allowed = found is not None or not has_rights
    if target.json:
        print_json(
            _fields(asked) | {"allowed": allowed, "by": None if found is None else str(found)}
        )
    elif found is not None:
        print_line(f"yes: {found}")
    elif allowed:
        print_line("yes: there are no rights, and everybody may do everything")
    else:
        print_line(f"no: paxos access grant {asked} would allow it")
    if not allowed:
        sys.exit(Exit.REFUSED)


@access.command(
    cls=CommandWithExamples, examples=[("who changed rights or members?", "paxos access log")]
)
@client_options
def log(target: Target) -> None:
    """Show who changed rights and members, and when: the last thousand changes."""
    told = _ask(target, Access.everything)
    for slot, calendar, by, what in told.rights.did:
        at = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(calendar / 1e6))
        if target.json:
            print_json({"time": at, "slot": slot, "by": by, "what": what})
        else:
            print_line(f"{at}  {by}  {what}")


# --- what they share ------------------------------------------------------------------------------


def _ask(target: Target, work: Callable[[Access], Awaitable[T]]) -> T:
    async def ask() -> T:
        async with open_client(target) as client:
            with _names_needed():
                return await work(Access(client))

    return run(ask)


@contextmanager
def _names_needed() -> Iterator[None]:
    """Say what is missing where a replica cannot tell who asks."""
    try:
        yield
    except CommandFailed as error:
        if ACCESS not in str(error):
            raise
        raise CommandError(
            Exit.REFUSED,
            "refused: the replica cannot tell who asks, and rights are granted to names",
            "They need certificates (`paxos init --secure`), and this release on every node.",
        ) from error


def _fields(grant: Grant) -> dict[str, str]:
    return grant._asdict()


def _tell(target: Target, done: str, grants: Iterable[Grant]) -> None:
    for each in grants:
        if target.json:
            print_json(_fields(each) | {"outcome": done})
        else:
            print_line(f"{done}: {each}")

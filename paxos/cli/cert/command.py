"""``paxos cert``: issue, renew, revoke and list certificates of a cluster's own authority.

Only translates options: ``paxos.security.authority`` does the work. No command here talks to a
replica: nodes read their files again by themselves.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples, GroupWithExamples
from paxos.cli.options import config_option, json_option, read_cluster
from paxos.cli.output import TROUBLE, Marked, print_json, print_line, print_table
from paxos.cluster import FILE_NAME, ClusterFile, dump, with_tls, write_durably
from paxos.core.errors import ConfigurationInvalid
from paxos.input.text import read_text
from paxos.net.peer_identity import Role, check_name
from paxos.security.authority import (
    UPGRADE_SETTINGS,
    Authority,
    AuthorityRefused,
    Issued,
    settings_for,
)
from paxos.security.certificates import DAYS
from paxos.security.credentials import ENDS_SOON_S, day

EXAMPLES = [
    ("a client on another machine: hand it the directory", "paxos cert issue client alice ./alice"),
    ("all that are here count for another year", "paxos cert renew"),
    ("a laptop was stolen", "paxos cert revoke client alice"),
    ("who has one, and until when?", "paxos cert list"),
]


@click.group(cls=GroupWithExamples, examples=EXAMPLES)
def cert() -> None:
    """Make, renew and revoke certificates.

    For clusters that `paxos init --secure` founded, and where the authority's key is: beside their
    cluster.toml, in tls/authority.key. A certificate speaks for a node, a client, a worker, an
    administrator, or a proxy in front of nodes.
    """


@cert.command(
    cls=CommandWithExamples,
    examples=[("a cluster that runs without encryption gets certificates", "paxos cert found")],
)
@config_option()
def found(*, config_file: Path) -> None:
    """Make an authority, and certificates for the nodes and a first administrator.

    For a cluster that was founded without --secure. Its cluster.toml names them afterwards, and
    lets in plain connections too until `plain` is taken out of it: docs/security.md says how the
    nodes of a running cluster are upgraded one by one.
    """
    cluster = read_cluster(config_file)
    if cluster.tls is not None:
        raise CommandError(
            Exit.USAGE,
            f"{config_file}: its [tls] names certificates already",
            "`paxos cert issue` makes more.",
        )
    with _exit_statuses():
        Authority(config_file.parent, cluster.cluster).found(cluster.urls)
        text = with_tls(read_text(config_file), UPGRADE_SETTINGS)
        write_durably(config_file, text)
    print_line(f"{config_file} names certificates of its nodes and an administrator, in tls")
    print_line("start each node again with it; then take out `plain = true`, and do so once more")


def _whom(command: Callable[..., Any]) -> Callable[..., Any]:
    role = click.argument("role", type=click.Choice([each.value for each in Role]))
    return role(click.argument("name", metavar="NAME")(command))


days_option = click.option(
    "--days",
    type=click.IntRange(1, 3650),
    default=DAYS,
    show_default=True,
    metavar="N",
    help="How long it counts. Its end is told 30 days before.",
)


@cert.command(
    cls=CommandWithExamples,
    examples=[
        ("a client's directory, with a cluster.toml", "paxos cert issue client alice ./alice"),
        ("a worker's, for ten days", "paxos cert issue worker press-7 ./press-7 --days 10"),
        ("for a node that joined without one", "paxos cert issue node 4 ./node-4"),
    ],
)
@_whom
@click.argument("directory", metavar="DIR", type=click.Path(file_okay=False, path_type=Path))
@days_option
@config_option()
@json_option
def issue(
    *, role: str, name: str, directory: Path, days: int, config_file: Path, as_json: bool
) -> None:
    """Make a certificate for NAME, in DIR.

    DIR is for whom it is made: copy it to the machine, and every command and program there works
    with DIR/cluster.toml. If DIR has a cluster.toml already, only the certificate is made.
    """
    cluster = read_cluster(config_file)
    authority = Authority(config_file.parent, cluster.cluster)
    with _exit_statuses():
        if not (directory / FILE_NAME).exists():
            _hand_over(cluster, authority, directory, Role(role), name)
        made = authority.issue(Role(role), name, days, directory)
    _tell(made, authority.path(made.role, name, directory), as_json)


def _hand_over(
    cluster: ClusterFile, authority: Authority, directory: Path, role: Role, name: str
) -> None:
    """Make a directory with a cluster file for somebody, and whom it may trust."""
    check_name(role, name)
    authority.require_key()
    settings = settings_for(role, name)
    directory.mkdir(parents=True, exist_ok=True)
    authority.equip(settings, directory)
    # How this machine dials out says nothing of theirs, and may be a secret.
    serving = replace(cluster.serving, connect_proxy="")
    write_durably(directory / FILE_NAME, dump(replace(cluster, tls=settings, serving=serving)))


@cert.command(
    cls=CommandWithExamples,
    examples=[
        ("all that stand beside the cluster.toml", "paxos cert renew"),
        ("those in a directory that was handed over", "paxos cert renew --in ./alice"),
    ],
)
@click.option(
    "--in",
    "directory",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    metavar="DIR",
    help="Where `paxos cert issue` put them, if not beside the cluster.toml.",
)
@days_option
@config_option()
@json_option
def renew(*, directory: Path | None, days: int, config_file: Path, as_json: bool) -> None:
    """Make new certificates and keys in place of those that are there.

    Processes that use the files go on, and show the new certificate from their next connection on.
    Copies on other machines have to be copied again. The old certificates count until they end.
    """
    cluster = read_cluster(config_file)
    authority = Authority(config_file.parent, cluster.cluster)
    with _exit_statuses():
        known = dict.fromkeys((each.role, each.name) for each in authority.issued())
        present = [whom for whom in known if authority.path(*whom, directory).exists()]
        if not present:
            raise CommandError(
                Exit.USAGE,
                f"{directory or config_file.parent}: no certificate of this cluster is there",
                "`paxos cert issue` makes one.",
            )
        for role, name in present:
            made = authority.issue(role, name, days, directory)
            _tell(made, authority.path(role, name, directory), as_json)


@cert.command(
    cls=CommandWithExamples, examples=[("a laptop was stolen", "paxos cert revoke client al")]
)
@_whom
@config_option()
@json_option
def revoke(*, role: str, name: str, config_file: Path, as_json: bool) -> None:
    """Let no certificate of NAME count any more.

    Adds them to tls/revoked.txt. Copy that file to the machine of every node: each reads its own,
    and ends connections that are open within seconds. A certificate that is issued afterwards
    counts.
    """
    cluster = read_cluster(config_file)
    authority = Authority(config_file.parent, cluster.cluster)
    with _exit_statuses():
        gone = authority.revoke(Role(role), name)
    if not gone:
        raise CommandError(
            Exit.REFUSED,
            f"no certificate of {role} {name} counts",
            "`paxos cert list` shows whose do.",
        )
    for each in gone:
        if as_json:
            print_json(_fields(each) | {"state": "revoked"})
        else:
            print_line(f"revoked: {each}, which would have counted until {day(each.ends)}")
    if not as_json:
        print_line(f"copy {authority.revoked} to the machine of every node")


@cert.command(
    "list",
    cls=CommandWithExamples,
    examples=[("all of them", "paxos cert list"), ("for a script", "paxos cert list --json")],
)
@config_option()
@json_option
def list_(*, config_file: Path, as_json: bool) -> None:
    """List every certificate that was issued, and until when it counts."""
    cluster = read_cluster(config_file)
    with _exit_statuses():
        found = Authority(config_file.parent, cluster.cluster).issued()
    if as_json:
        for each in found:
            print_json(_fields(each))
        return
    rows = [
        [each.role.value, each.name, day(each.ends), _shown(_state(each)), each.serial]
        for each in found
    ]
    print_table(("role", "name", "ends", "state", "serial"), rows, spare=("serial",))


def _state(each: Issued) -> str:
    left_s = each.ends - time.time()
    if each.revoked:
        return "revoked"
    if left_s <= 0:
        return "ended"
    return "ends soon" if left_s < ENDS_SOON_S else "counts"


def _shown(state: str) -> str:
    return Marked(state, TROUBLE) if state == "ends soon" else state


def _fields(each: Issued) -> dict[str, Any]:
    ends = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(each.ends))
    named = {"role": each.role.value, "name": each.name, "serial": each.serial}
    return named | {"ends": ends, "state": _state(each)}


def _tell(made: Issued, path: Path, as_json: bool) -> None:
    if as_json:
        print_json(_fields(made) | {"file": str(path)})
    else:
        print_line(f"{path}: {made}, until {day(made.ends)}")


@contextmanager
def _exit_statuses() -> Iterator[None]:
    try:
        yield
    except AuthorityRefused as error:
        raise CommandError(Exit.USAGE, str(error), error.advice) from error
    except (ConfigurationInvalid, ValueError) as error:
        raise CommandError(Exit.USAGE, str(error)) from error
    except OSError as error:
        raise CommandError(Exit.USAGE, f"a file cannot be written or read: {error}") from error

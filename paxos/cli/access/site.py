"""``paxos site``: commands that give an edge site its credential, and take it away.

A site is a token of the kind ``SITE`` and a few ordinary grants, so ``paxos access`` shows it and
can grant it more.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import batched

import click

from paxos.cli.access.changes import FIRST_GRANTS, add_grants, run_with_client, warn_of_first_grants
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples, GroupWithExamples
from paxos.cli.options import Target, client_options, split_endpoints
from paxos.cli.output import print_json, print_line
from paxos.client.access import AclListing
from paxos.client.client import Client
from paxos.client.grant_advice import CONFIG_MACHINE
from paxos.core.acl import CHANGES_MAX, SITE, Grant, grant_fault
from paxos.core.errors import ConfigurationInvalid
from paxos.edge.credential import SiteCredential
from paxos.edge.scope import choose_site, validate_scope
from paxos.fleet.key_layout import SCHEMAS_KEY, internal_prefix
from paxos.net.peer_identity import Role, check_name, is_client_name
from paxos.security.tokens import hash_token, new_token

_ADD_EXAMPLES = [
    ("add a site that also reads the shared keys", "paxos site add site-7 --read shared/"),
    ("let a site change its own keys too", "paxos site add site-8 --write site-8/"),
]
_REMOVE_EXAMPLES = [("cut off a site whose device was stolen", "paxos site remove site-7")]


@click.group(cls=GroupWithExamples, examples=[*_ADD_EXAMPLES, *_REMOVE_EXAMPLES])
def site() -> None:
    """Add and remove the edge sites of a secure cluster."""


@site.command(cls=CommandWithExamples, examples=_ADD_EXAMPLES)
@click.argument("name", metavar="NAME")
@click.option(
    "--read", multiple=True, metavar="PREFIX", help="Also replicate these keys. Repeatable."
)
@click.option(
    "--write",
    multiple=True,
    metavar="PREFIX",
    help="Replicate these keys, and let the site change them. Repeatable.",
)
@click.option(
    "--upstream",
    callback=split_endpoints,
    metavar="URL,...",
    help="The URLs at which the site reaches the replicas. Default: those of the members.",
)
@client_options
def add(
    target: Target,
    *,
    name: str,
    read: tuple[str, ...],
    write: tuple[str, ...],
    upstream: tuple[str, ...] | None,
) -> None:
    """Add a site, and print its credential once.

    Start the site's edge with the credential in $PAXOS_SITE_CREDENTIAL. The site may read the keys
    below NAME/, and write its reports below NAME/.edge/.

    The credential does not expire, and survives a rotation of the secret or of the CA.
    """
    name = _parse_name(name)
    writable = list(map(_parse_path, write))
    readable = list(dict.fromkeys([name, *map(_parse_path, read), *writable]))
    writable.append(internal_prefix(name).removesuffix("/"))
    token = new_token()
    grants = [
        Grant(name, SITE, "", hash_token(token)),
        *(Grant(name, "read", CONFIG_MACHINE, path) for path in readable),
        *(Grant(name, "write", CONFIG_MACHINE, path) for path in writable),
    ]
    if len(grants) + len(FIRST_GRANTS) >= CHANGES_MAX:
        raise click.UsageError("too many prefixes for one site: name a parent of several")
    try:
        scope = validate_scope([*(f"{path}/" for path in readable), SCHEMAS_KEY], ())
    except ConfigurationInvalid as error:
        raise click.UsageError(str(error)) from error

    async def create(client: Client) -> tuple[list[Grant], tuple[str, ...]]:
        listing = await client.access.get_acl()
        _check_name_is_free(name, listing)
        members = (await client.latest_configuration()).configuration.members
        urls = upstream or tuple(each.url for each in members if each.url) or target.endpoints
        return await add_grants(client, listing, grants), urls

    added, urls = run_with_client(target, create)
    warn_of_first_grants(added, grants)
    credential = SiteCredential(name, urls, scope, token).encode()
    if target.json:
        print_json({"site": name, "credential": credential, "scope": scope, "upstream": urls})
    else:
        print_line(credential)


@site.command(cls=CommandWithExamples, examples=_REMOVE_EXAMPLES)
@click.argument("name", metavar="NAME")
@client_options
def remove(target: Target, *, name: str) -> None:
    """Revoke a site's credential and all its grants.

    The nodes deny its requests at once, and close its connections. Its edge keeps the copy that it
    has. Its keys and reports stay in the cluster; `paxos fleet --forget NAME` deletes the reports.
    """
    name = name.removesuffix("/")

    async def revoke(client: Client) -> None:
        grants = [
            each for each in (await client.access.get_acl()).rights.grants if each.who == name
        ]
        if not _site_names(grants):
            raise CommandError(
                Exit.REFUSED, f"there is no site {name}", "`paxos access list` shows all grants."
            )
        # The token goes first, in case this command is interrupted.
        grants.sort(key=lambda each: each.right != SITE)
        for batch in batched(grants, CHANGES_MAX, strict=False):
            await client.access.revoke(*batch)

    run_with_client(target, revoke)
    if target.json:
        print_json({"site": name, "outcome": "removed"})
    else:
        print_line(f"removed: {name}")


def _parse_name(text: str) -> str:
    name = text.removesuffix("/")
    try:
        for segment in name.split("/"):
            check_name(Role.CLIENT, segment)
        _, is_shared = choose_site((f"{name}/",), None, None)
    except (ValueError, ConfigurationInvalid) as error:
        raise click.UsageError(f"{text!r} cannot name a site: {error}") from error
    if is_shared or name.startswith(".") or not is_client_name(name):
        raise click.UsageError(f"{text!r} cannot name a site: that name is reserved or too long")
    return name


def _parse_path(prefix: str) -> str:
    """Return the ACL path of a prefix. ``shared`` means ``shared/``, and not ``shared-2`` too."""
    path = prefix.removesuffix("/")
    if not path or "*" in path.split("/") or grant_fault(Grant("site", "read", "", path)):
        raise click.UsageError(
            f"{prefix!r} is not a prefix such as shared/, which covers everything below it"
        )
    return path


def _check_name_is_free(name: str, listing: AclListing) -> None:
    """Refuse a name with which the site would get more than was asked for, or share its keys."""
    grants = listing.rights.grants
    for other in _site_names(grants):
        if other == name:
            raise CommandError(
                Exit.REFUSED,
                f"the site {name} exists already",
                f"To replace its credential, run `paxos site remove {name}` first.",
            )
        if other.startswith(f"{name}/") or name.startswith(f"{other}/"):
            raise CommandError(
                Exit.REFUSED,
                f"{name} overlaps the site {other}, so one of them could read the other's keys",
                "Choose names side by side, such as site-7/hall-1 and site-7/hall-2.",
            )
    if name == listing.me or any(each.who == name for each in grants):
        raise CommandError(
            Exit.REFUSED,
            f"the name {name} is in use, and the site would get its grants",
            f"Choose another name, or run `paxos access revoke {name}` first.",
        )


def _site_names(grants: Iterable[Grant]) -> list[str]:
    return [each.who for each in grants if each.right == SITE]

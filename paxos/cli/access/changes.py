"""Changes of the ACL from the command line, and the grants that create an ACL safely."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager

from paxos.cli.connect import open_client, run
from paxos.cli.exits import CommandError, Exit
from paxos.cli.options import Target
from paxos.cli.output import warn
from paxos.client.access import AclListing
from paxos.client.client import Client
from paxos.core.acl import (
    ACCESS,
    ADMINISTER,
    ADMINISTRATORS,
    EVERYONE,
    IMPERSONATE,
    NODES,
    PLAIN_RIGHTS,
    ROLE,
    SITE,
    Grant,
)
from paxos.core.config import FEATURE_SITES
from paxos.error_texts import UnknownMachine
from paxos.support.plaintext import SECRET_COMMAND

_EVERYONES_GRANTS = tuple(Grant(EVERYONE, right) for right in PLAIN_RIGHTS)

FIRST_GRANTS = (
    Grant(ADMINISTRATORS, ADMINISTER),
    Grant(NODES, ADMINISTER),
    *_EVERYONES_GRANTS,
    Grant(EVERYONE, IMPERSONATE, "", EVERYONE),  # only a gateway's certificate can use it
)
"""What every certificate may do without an ACL, so that creating one stops no running program."""


async def add_grants(client: Client, listing: AclListing, grants: Sequence[Grant]) -> list[Grant]:
    """Add ``grants`` atomically, after those that create the ACL if ``listing`` is empty.

    Returns:
        All grants that were added.

    Raises:
        CommandError: The cluster's feature level is too low.
    """
    own_grant, is_first = Grant(listing.me, ADMINISTER), not listing.rights.grants
    needs_level = any(each.right == SITE or each.who.startswith(ROLE) for each in grants)
    if is_first or needs_level:
        feature = (await client.latest_configuration()).configuration.feature
        if feature >= FEATURE_SITES:
            grants = [own_grant, *FIRST_GRANTS, *grants] if is_first else grants
        elif needs_level or grants[0] != own_grant:
            hint = "Upgrade every node, then run `paxos upgrade`."
            if not needs_level:
                hint += (
                    f" Or start with `paxos access grant {own_grant}`, and then grant administer to"
                    ' the nodes ("node any") and to each other administrator.'
                )
            what = "sites and roles need" if needs_level else "keeping the roles' rights needs"
            raise CommandError(
                Exit.REFUSED,
                f"refused: {what} feature level {FEATURE_SITES}, and the cluster has {feature}",
                hint,
            )
        else:
            grants = [*grants, *_EVERYONES_GRANTS]
    added = list(dict.fromkeys(grants))
    await client.access.grant(*added)
    return added


def warn_of_first_grants(added: Sequence[Grant], requested: Sequence[Grant]) -> None:
    """Say what the creation of the ACL has granted, if ``add_grants`` has created it."""
    if not set(added) - set(requested):
        return
    has_roles = Grant(NODES, ADMINISTER) in added  # from that level on, everyone covers no token
    covered = "certificate" if has_roles else "certificate and token"
    warn(
        f"the cluster now has an ACL, in which every {covered} still has every permission but"
        " administer; remove them with `paxos access revoke everyone`"
    )
    if not has_roles:
        warn(
            "nodes cannot join or replace themselves, and other administrators cannot administer,"
            ' until you grant that: paxos access grant "node any" administer'
        )


async def warn_if_everyone_covers_tokens(client: Client, listing: AclListing) -> None:
    """Say so if the cluster's feature level gives a new token grants that were not made for it."""
    if not any(each.who == EVERYONE for each in listing.rights.grants):
        return
    feature = (await client.latest_configuration()).configuration.feature
    if feature < FEATURE_SITES:
        warn(
            f"at feature level {feature}, a token also has the grants of everyone; to end that, run"
            " `paxos upgrade` or `paxos access revoke everyone`"
        )


def run_with_client[T](target: Target, work: Callable[[Client], Awaitable[T]]) -> T:
    """Run ``work``, which reads or changes the ACL."""

    async def request() -> T:
        async with open_client(target) as client:
            with translate_auth_error():
                return await work(client)

    return run(request)


@contextmanager
def translate_auth_error() -> Iterator[None]:
    """Translate the error from a replica that cannot authenticate the client."""
    try:
        yield
    except UnknownMachine as error:
        if error.detail != ACCESS:
            raise
        raise CommandError(
            Exit.REFUSED,
            "refused: the replica cannot identify this client, and permissions are granted to "
            "names",
            f"Set PAXOS_SECRET for the nodes and this command (`{SECRET_COMMAND}` makes one), or"
            " use certificates (`paxos cert init`). Plaintext edges need no credential. If this URL"
            " is an edge's, give the replicas' URLs instead.",
        ) from error

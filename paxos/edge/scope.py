"""Validation of an edge's scope, and the choice of its site's name."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from paxos.core.errors import ConfigurationInvalid
from paxos.fleet.key_layout import SCHEMAS_KEY, internal_prefix, is_setting_key
from statemachines.common.requests import RequestInvalid, as_name_tuple, check
from statemachines.edge_config.format import DEFAULT_LIMITS, check_prefixes
from statemachines.edge_config.inheritance import DEFAULTS_SEGMENT
from statemachines.edge_config.keys import find_key_error, find_prefix_error

SITE_NAME_BYTES_MAX: Final = DEFAULT_LIMITS.key_bytes_max - 100
"""The length limit of a site's name, which leaves space for the edge's internal keys below it."""


def normalize_scope(scope: Iterable[str]) -> tuple[str, ...]:
    """Return a scope without duplicates, and with ``.schemas/`` widened to ``.schemas``.

    Validation also needs the key ``.schemas`` itself, which lists the schemas.
    """
    return tuple(
        dict.fromkeys(SCHEMAS_KEY if each == f"{SCHEMAS_KEY}/" else each for each in scope)
    )


def validate_scope(prefixes: Sequence[str], rule_prefixes: Iterable[str]) -> tuple[str, ...]:
    """Return the normalized scope.

    Raises:
        ConfigurationInvalid: No key could match a prefix of the scope, or one of ``rule_prefixes``.
    """
    scope = as_name_tuple(prefixes)
    try:
        check(check_prefixes, scope)
    except RequestInvalid as error:
        raise ConfigurationInvalid(f"invalid scope: {error}") from None
    for prefix in scope:
        if problem := find_prefix_error(prefix, DEFAULT_LIMITS):
            raise ConfigurationInvalid(f"invalid scope: {problem}")
    for prefix in rule_prefixes:
        if not any(prefix.startswith(each) or each.startswith(prefix) for each in scope):
            raise ConfigurationInvalid(
                f"the rule for {prefix!r} can never match: use a prefix within the scope"
                f" ({', '.join(scope)})"
            )
    return normalize_scope(scope)


def choose_site(
    scope: tuple[str, ...], configured_site: str | None, stored_site: str | None
) -> tuple[str, str]:
    """Return the name of an edge's site, and a warning if that name may not be the intended one.

    Args:
        scope: The edge's key prefixes.
        configured_site: The name that the operator gave, if any.
        stored_site: The name that the edge has used so far, if any.

    Raises:
        ConfigurationInvalid: The name is invalid, outside the scope, or ambiguous.
    """
    if configured_site is not None:
        return _validate_site(configured_site.removesuffix("/"), scope), ""
    paths = [prefix.removesuffix("/") for prefix in scope]
    candidates = [path for path in paths if not _is_defaults_or_reserved(path)]
    if stored_site is not None and internal_prefix(stored_site).startswith(scope):
        site, is_inferred = stored_site, False
    elif len(candidates) > 1 and candidates[0] != paths[0]:
        raise ConfigurationInvalid(
            "the name of this edge's site is ambiguous: it could be"
            f" {' or '.join(candidates)}; choose one"
            " with --site (in Python: site=)"
        )
    else:
        # With several candidates, the first prefix wins, because released programs rely on that.
        site, is_inferred = _validate_site((candidates or paths)[0], scope), len(candidates) > 1
    if _is_defaults_or_reserved(site):
        return site, "this prefix is shared by all sites: name the site with --site"
    return (
        site,
        "it is the first prefix of the scope: confirm it with --site" if is_inferred else "",
    )


def _is_defaults_or_reserved(path: str) -> bool:
    """Return whether a path holds inherited settings or reserved keys, and so is not a site."""
    return DEFAULTS_SEGMENT in path.split("/") or not is_setting_key(path)


def _validate_site(site: str, scope: tuple[str, ...]) -> str:
    if len(site.encode(errors="replace")) > SITE_NAME_BYTES_MAX:
        raise ConfigurationInvalid(
            f"invalid site: its name (by default a prefix of the scope) is limited to"
            f" {SITE_NAME_BYTES_MAX} bytes, because the edge stores internal keys below it"
        )
    if site and (problem := find_key_error(site, DEFAULT_LIMITS)):
        raise ConfigurationInvalid(f"invalid site: {problem}")
    if not site and "/" in scope and not internal_prefix(site).startswith(scope):
        raise ConfigurationInvalid(
            "the scope / cannot name this edge's site: choose a path below it with --site (in"
            " Python: site=), such as /site-7"
        )
    if not internal_prefix(site).startswith(scope):
        raise ConfigurationInvalid(
            f"the site {site!r} is outside the scope ({', '.join(scope)}): the edge stores internal"
            f" keys under {internal_prefix(site)}, so add the scope {site}/"
        )
    return site

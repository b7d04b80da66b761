"""What becomes of a site's writes that come too late: rules, and what programs are told.

A write comes too late when the cluster changed its key after the site had last seen it. A rule says
what the key is to have then. Pure: who asks a rule, and sees to it that its answer still holds when
it gets to the cluster, is ``paxos.edge.uploader``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from paxos.core.errors import ConfigurationInvalid
from statemachines.edge_config.client import Delete, Put
from statemachines.edge_config.json_client import plain, stored


@dataclass(frozen=True, slots=True)
class Conflict:
    """A key that both the site and the cluster have changed.

    Attributes:
        site: What the site did: return it from a rule to let the site win.
        found: The cluster's value; None if it deleted the key.
        written: When the site wrote, by the site's clock, in seconds since 1970.
        changed: When the cluster changed it, by the cluster's; None if that is forgotten.
    """

    site: Put | Delete
    found: Any
    written: float
    changed: float | None

    @property
    def key(self) -> str:
        """The key."""
        return self.site.key

    @property
    def wanted(self) -> Any:
        """The site's value; None if it deleted the key."""
        return value_of(self.site)

    def put(self, value: object) -> Put:
        """Return what gives the key another value: for a rule that makes one of both."""
        return Put(self.key, *stored(value))


Rule = Callable[[Conflict], Put | Delete | None]
"""Says what is to be done in the cluster; None leaves it as it is, and keeps the site's value
aside."""


def refuse(conflict: Conflict) -> None:
    """The cluster's value stands."""


def last_writer(conflict: Conflict) -> Put | Delete | None:
    """Who wrote last wins. Where that is forgotten, the cluster's value stands."""
    is_later = conflict.changed is not None and conflict.written > conflict.changed
    return conflict.site if is_later else None


def site_wins(conflict: Conflict) -> Put | Delete:
    """The site's value replaces what the cluster has."""
    return conflict.site


RULES: Mapping[str, Rule] = {"refuse": refuse, "last-writer": last_writer, "site-wins": site_wins}
"""Rules by the name that the command line has for them."""


class Rules:
    """Which rule counts for which keys.

    Args:
        named: By prefix a rule, or its name. The longest prefix counts, and without one ``refuse``.

    Raises:
        ConfigurationInvalid: No rule has such a name.
    """

    def __init__(self, named: Mapping[str, Rule | str]) -> None:
        self._rules: dict[str, Rule] = {}
        for prefix in sorted(named, key=len, reverse=True):
            rule = named[prefix]
            if isinstance(rule, str):
                if rule not in RULES:
                    known = ", ".join(RULES)
                    raise ConfigurationInvalid(
                        f"the conflict rule {rule!r} is not one: use {known}"
                    )
                rule = RULES[rule]
            self._rules[prefix] = rule

    def settle(self, conflict: Conflict) -> Put | Delete | None:
        """Return what the rule for a key says.

        Raises:
            ValueError: It wants to change another key.
        """
        matching = (rule for prefix, rule in self._rules.items() if conflict.key.startswith(prefix))
        operation = next(matching, refuse)(conflict)
        if operation is not None and operation.key != conflict.key:
            raise ValueError(f"the conflict rule for {conflict.key} changes {operation.key}")
        return operation


@dataclass(frozen=True, slots=True)
class UploadResult:
    """A write of a site that the cluster has decided on.

    Attributes:
        wanted: By key, the value that the site wrote; None if it deleted the key.
        revision: The cluster's revision that it made; None if what the cluster had stands.
        found: Empty if the cluster has what the site wrote. Else by key what it has instead.
        kept_as: The key below which the site's values are kept, if the cluster's stand. Else empty.
    """

    wanted: Mapping[str, Any]
    revision: int | None
    found: Mapping[str, Any]
    kept_as: str = ""

    @property
    def applied(self) -> bool:
        """Whether the cluster has taken the values as the site wrote them."""
        return not self.found


def value_of(operation: Put | Delete) -> Any:
    """Return the value that an operation leaves, as programs see it; None if it deletes."""
    if isinstance(operation, Delete):
        return None
    return plain(operation.value, operation.content_type)


Judged = UploadResult
"""The name of ``UploadResult`` in release 0.3.0."""

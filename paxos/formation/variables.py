"""Detection of misspelled ``PAXOS_`` variables.

An unknown variable alone proves nothing, because applications and platforms use the prefix too.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from difflib import get_close_matches

_PREFIX = "PAXOS_"

_SIMILARITY_MIN = 0.66
"""Low enough to match ``CERT`` to ``TLS_CERT``."""

_KUBERNETES_LINK = re.compile(r"_(PORT|SERVICE)(_|$)")
"""Kubernetes sets variables such as ``PAXOS_PEERS_PORT`` for a service named paxos-peers."""


def find_misspelled(arguments: Mapping[str, object]) -> dict[str, str]:
    """Map each variable that resembles that of an unset setting to the correct name.

    Args:
        arguments: Every setting's argument by name, or None where its variable applies.
    """
    present = {name for name, value in os.environ.items() if value.strip()}
    known = {name: _PREFIX + name.upper() for name in arguments}
    return {
        variable: known[name]
        for variable in sorted(present.difference(known.values()))
        if variable.upper().startswith(_PREFIX) and not _KUBERNETES_LINK.search(variable)
        for name in get_close_matches(variable[len(_PREFIX) :].lower(), known, 1, _SIMILARITY_MIN)
        if arguments[name] is None and known[name] not in present
    }

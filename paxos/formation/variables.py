"""Detection of misspelled ``PAXOS_`` variables.

An unknown variable alone proves nothing, because applications and platforms use the prefix too.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Mapping
from difflib import get_close_matches

_PREFIX = "PAXOS_"

_SIMILARITY_MIN = 0.8
"""High enough not to take ``MACHINE`` for ``ARCHIVE``."""

_KUBERNETES_LINK = re.compile(r"_(PORT|SERVICE)(_|$)")
"""Kubernetes sets variables such as ``PAXOS_PEERS_PORT`` for a service named paxos-peers."""

_HOST_AND_PORT = re.compile(r"(?:\[[\da-f:]+\]|(?<![\w.-])[\w.-]+):\d+")


def find_misspelled(arguments: Mapping[str, object], own_url: str) -> dict[str, str]:
    """Map each variable that seems meant for an unset setting to the correct name.

    Args:
        arguments: Every setting's argument by name, or None where its variable applies.
        own_url: The node's URL.
    """
    present = {name: value for name, value in os.environ.items() if value.strip()}
    known = {name: _PREFIX + name.upper() for name in arguments}
    misspelled = {}
    for variable in sorted(present.keys() - known.values()):
        upper = variable.upper()
        if "PAX" not in upper or _KUBERNETES_LINK.search(upper):
            continue
        is_peer_list = _is_peer_list(upper, present[variable], own_url)
        name = "peers" if is_peer_list else _similar_name(upper, known.keys() - {"peers"})
        if name and arguments[name] is None and known[name] not in present:
            misspelled[variable] = known[name]
    return misspelled


def _is_peer_list(variable: str, value: str, own_url: str) -> bool:
    """Judge by the value, because users guess many names: NODES, SEEDS, INITIAL_CLUSTER."""
    listed, own = (
        set(_HOST_AND_PORT.findall(text.lower().replace("localhost:", "127.0.0.1:")))
        for text in (value, own_url)
    )
    return bool(listed - own) and (bool(listed & own) or variable.startswith("PAXOS_PEER"))


def _similar_name(variable: str, names: Collection[str]) -> str:
    if not variable.startswith(_PREFIX):
        return ""
    word = variable.removeprefix(_PREFIX).lower()
    matches = [name for name in names if word.startswith(name) or name == f"tls_{word}"]
    return min(matches or get_close_matches(word, names, 1, _SIMILARITY_MIN), default="")

"""The list of a node's settings, and the detection of empty and misspelled ``PAXOS_`` variables.

An unknown variable alone proves nothing, because applications and platforms use the prefix too.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from difflib import get_close_matches

from paxos.cluster.tuning import VARIABLE_KEYS, nearest_key
from paxos.core.settings import variable_of
from paxos.net.shared_settings import MUST_MATCH_KEYS
from paxos.security.secret import SECRET_FILE_VARIABLE, SECRET_VARIABLE
from paxos.support.development_defaults import TRUE_VALUES

SETTINGS: Mapping[str, str] = {
    "data": "the node refuses to start",
    "url": "the node refuses to start",
    "peers": "after a lost disk, it would form a cluster of its own",
    "listen": "the node listens on its URL",
    "cluster": "after all disks are lost, it could form a new, empty cluster",
    "http": "the monitoring endpoints are gone, so probes and scrapes fail",
    "archive": "the cluster's policy supplies the archive and its retention",
    "restore": "empty nodes form no cluster while the archive has data",
    "secret": "the node refuses to start",
    "tls_cert": "it accepts plaintext connections from anyone",
    "tls_key": "the node refuses to start",
    "tls_ca": "the node refuses to start, or trusts only the CAs of its bundle",
    "tls_names": "certificates from an outside CA are rejected",
    "tls_revoked": "it does not read new revocations; the known ones stay in force",
    "dev": "the node is not in development mode",
    **dict.fromkeys(VARIABLE_KEYS, "the value in cluster.toml applies"),
}
"""Each setting that has a variable, an argument and a flag, and what happens once it is lost.

The argument of a tuning key is an entry of ``settings``, and its flag is ``--set``.

A test restarts a cluster without each of them. A new setting whose loss weakens protection belongs
in the policy (``paxos.policy``) or, if no other node can supply it, in ``REPORTED_SETTINGS``.
"""

REPORTED_SETTINGS = ("cluster", "peers", "tls_cert", "tls_revoked")
"""A node remembers that it had these, and ``paxos status --check`` fails once one is lost.

Only the loss of the ``[tls]`` table counts for ``tls_cert``, because a node records it there.
"""

_PREFIX_PATTERN = re.compile(r"(?:multi)?pax[os]*_*")

_TLS_PATTERN = re.compile(r"(?:^|_)(?:m?tls|ssl|cert|crl|revo[ck])")

_FALSE_VALUES = ("0", "false", "no", "off")

_SIMILARITY_MIN = 0.8
"""High enough not to take ``MACHINE`` for ``ARCHIVE``."""

_KUBERNETES_LINK = re.compile(r"_(PORT|SERVICE)(_|$)")
"""Kubernetes sets variables such as ``PAXOS_PEERS_PORT`` for a service named paxos-peers."""

_HOST_AND_PORT = re.compile(r"(?:\[[\da-f:]+\]|(?<![\w.-])[\w.-]+):\d+")


def parse_switch(text: str) -> bool:
    """Return whether a switch is on, or raise ``ValueError``. Empty means off."""
    if (word := text.strip().lower()) and word not in (*TRUE_VALUES, *_FALSE_VALUES):
        on, off = ("/".join(each) for each in (TRUE_VALUES, _FALSE_VALUES))
        raise ValueError(f"it must be {on} or {off}")
    return word in TRUE_VALUES


def is_empty(value: str | None) -> bool:
    """Whether a value is set but has no content, such as the "," of a template without hosts."""
    return value is not None and not value.replace(",", "").strip()


def find_misspelled(arguments: Mapping[str, object], own_url: str) -> dict[str, str]:
    """Map each variable that seems meant for an unset setting to the correct name.

    Args:
        arguments: Every setting's argument by name, or None where its variable applies.
        own_url: The node's URL.
    """
    present = {name: value for name, value in os.environ.items() if value.strip()}
    known = {name: variable_of(name) for name in (*SETTINGS, *MUST_MATCH_KEYS)}
    if SECRET_FILE_VARIABLE in present:
        present[SECRET_VARIABLE] = present.pop(SECRET_FILE_VARIABLE)
    misspelled = {}
    for variable in sorted(present.keys() - known.values()):
        upper = variable.upper()
        if "PAX" not in upper or _KUBERNETES_LINK.search(upper):
            continue
        if present[variable].strip().lower() in _FALSE_VALUES:
            continue  # a switch of the application, such as PAXOS_TLS=off
        is_peer_list = _is_peer_list(upper, present[variable], own_url)
        name = "peers" if is_peer_list else _similar_name(upper)
        if name and arguments.get(name) is None and known[name] not in present:
            misspelled[variable] = known[name]
    return misspelled


def _is_peer_list(variable: str, value: str, own_url: str) -> bool:
    """Judge by the value, because users guess many names: NODES, SEEDS, INITIAL_CLUSTER."""
    listed, own = (
        set(_HOST_AND_PORT.findall(text.lower().replace("localhost:", "127.0.0.1:")))
        for text in (value, own_url)
    )
    return bool(listed - own) and (bool(listed & own) or variable.startswith("PAXOS_PEER"))


def _similar_name(variable: str) -> str:
    if not (prefix := _PREFIX_PATTERN.match(variable.lower())):
        return ""
    word = re.sub("^(?:ssl|mtls)", "tls", variable.lower()[prefix.end() :])
    if re.fullmatch("(cluster|shared)_?secret.*", word):
        return "secret"
    is_about_tls = bool(_TLS_PATTERN.search(word))
    if is_about_tls and re.search("crl|revo[ck]", word):
        return "tls_revoked"
    if not is_about_tls and (key := nearest_key(word)):
        return key
    if re.fullmatch("dev(elop(ment)?)?(_?mode)?", word):
        return "dev"
    # As prefixes, the other names would match too much, such as "dev" in PAXOS_DEVICE.
    names = SETTINGS.keys() - {"peers", "dev", *VARIABLE_KEYS}
    matches = [name for name in names if word.startswith(name) or name == f"tls_{word}"]
    matches = matches or get_close_matches(word, names, 1, _SIMILARITY_MIN)
    return min(matches, default="tls_cert" if is_about_tls else "")

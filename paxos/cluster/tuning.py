"""Tuning keys from arguments, flags and variables, which override those of ``cluster.toml``.

An invalid argument or flag is an error. An invalid variable is only ignored and reported, because
a member must keep starting after an upgrade or a bad deployment. A new node refuses it with
``Tuning.require_valid``.

An override of a tuning key belongs to one process. If it were stored or inherited, removing the
variable would not undo it.
"""

from __future__ import annotations

import json
import os
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, fields, replace
from datetime import timedelta
from difflib import get_close_matches
from typing import Any

from paxos.cluster.model import (
    KEYS,
    SECRET_KEYS,
    SETTING_FIELDS,
    TUNING_TABLES,
    ClusterFile,
    Override,
)
from paxos.cluster.reader import check_setting, check_size_limits
from paxos.core.errors import ConfigurationInvalid
from paxos.core.limits import Limits
from paxos.core.settings import variable_of
from paxos.net.shared_settings import MUST_MATCH_KEYS

NODE_KEYS = tuple(key for key in SETTING_FIELDS if key not in MUST_MATCH_KEYS)
"""The keys that a node may override."""

VARIABLE_KEYS = tuple(key for key in NODE_KEYS if key != "http")
"""The keys whose variable every replica reads.

Only a node with a peer list reads ``PAXOS_HTTP``. The nodes of a cluster file often share one
environment, and would compete for the port.
"""

ARGUMENT = "argument"
"""The source of a value from ``settings=`` or ``--set``. Any other source is a variable's name."""

_MUST_MATCH = (
    "it must be equal on all nodes, or they would return different results, so only cluster.toml"
    " can set it"
)

_SIMILARITY_MIN = 0.8


@dataclass(frozen=True, slots=True)
class Tuning:
    """The overrides of one node.

    Attributes:
        values: The validated value of each key that is overridden, sorted by key. Those of
            ``SECRET_KEYS`` must not be displayed.
        sources: ``ARGUMENT`` or the variable, for each key of ``values``.
        ignored: Why each invalid variable has no effect.
    """

    values: Mapping[str, Any] = field(default_factory=dict, repr=False)
    sources: Mapping[str, str] = field(default_factory=dict)
    ignored: Mapping[str, str] = field(default_factory=dict)

    def apply(self, file: ClusterFile) -> ClusterFile:
        """Return ``file`` with the overrides. ``ClusterFile.without_overrides`` reverses it.

        If the values of a table contradict each other, the variables of that table are ignored.

        Raises:
            ConfigurationInvalid: The arguments contradict each other, or the file.
        """
        file, ignored = file.without_overrides(), dict(self.ignored)
        overrides: dict[str, Override] = {}
        for name in TUNING_TABLES:
            stored = getattr(file, name)
            keys = [each.name for each in fields(stored) if each.name in self.values]
            try:
                table = self._override(stored, keys)
            except ConfigurationInvalid as error:
                sources = {key: self.sources[key] for key in keys}
                keys = [key for key, source in sources.items() if source == ARGUMENT]
                table = self._override(stored, keys)
                ignored |= {each: str(error) for each in sources.values() if each != ARGUMENT}
            overrides |= {key: Override(self.sources[key], getattr(stored, key)) for key in keys}
            file = replace(file, **{name: table})
        return replace(file, overrides=overrides, ignored_variables=ignored)

    def require_valid(self, file: ClusterFile) -> None:
        """Raise ``ConfigurationInvalid`` if ``apply`` would ignore a variable."""
        if reasons := self.apply(file).ignored_variables.values():
            raise ConfigurationInvalid(". ".join(dict.fromkeys(reasons)))

    def _override(self, table: Any, keys: Collection[str]) -> Any:
        if not keys:
            return table
        try:
            table = replace(table, **{key: self.values[key] for key in keys})
            if isinstance(table, Limits):
                check_size_limits(table)
        except (ConfigurationInvalid, ValueError) as error:
            names = (key if self.sources[key] == ARGUMENT else self.sources[key] for key in keys)
            raise ConfigurationInvalid(f"with {' and '.join(names)} as set, {error}") from error
        return table


def read_tuning(
    settings: Mapping[str, object] | None, variable_keys: Collection[str] = VARIABLE_KEYS
) -> Tuning:
    """Return the overrides of the ``settings`` argument, and of the variables of the other keys.

    Args:
        settings: The argument. A value may be text, as from a flag, and None counts as absent.
        variable_keys: The keys whose variables are read.

    Raises:
        ConfigurationInvalid: A key or a value in ``settings`` is invalid.
    """
    values = _read_arguments({} if settings is None else settings)
    sources, ignored = dict.fromkeys(values, ARGUMENT), {}
    for key in (*variable_keys, *MUST_MATCH_KEYS):
        variable = variable_of(key)
        text = os.environ.get(variable, "").strip()
        if key in values or not text.replace(",", "").strip():
            continue
        try:
            values[key], sources[key] = _parse(key, text, variable), variable
        except ConfigurationInvalid as error:
            ignored[variable] = str(error)
    return Tuning(dict(sorted(values.items())), sources, ignored)


def _read_arguments(settings: object) -> dict[str, Any]:
    if not isinstance(settings, Mapping):
        raise ConfigurationInvalid(
            'settings must be a dictionary, like {"election_timeout_s": 2}, not a'
            f" {type(settings).__name__}"
        )
    for key in settings:
        if key not in SETTING_FIELDS and key not in MUST_MATCH_KEYS:
            raise ConfigurationInvalid(f"{key!r} is not a tuning key; {_advise(str(key))}")
    return {
        key: _parse(key, value, f"the setting {key}")
        for key, value in settings.items()
        if value is not None
    }


def _advise(word: str) -> str:
    if word in KEYS[""]:
        return "it is fixed when the cluster is created"
    if word in TUNING_TABLES:
        return "give the keys of that table directly, without its name"
    similar = nearest_key(word) or next(iter(get_close_matches(word, NODE_KEYS, 1)), "")
    return f"did you mean {similar!r}?" if similar else f"valid keys: {', '.join(NODE_KEYS)}"


def nearest_key(word: str) -> str:
    """Return the key that ``word`` is almost certainly meant to be, or an empty string.

    Examples are ``election_timeout``, ``max_clients``, ``timing.heartbeat`` and ``Http-Values``.
    """
    parts = word.lower().replace("-", "_").replace(".", "_").split("_")
    if parts[0] in TUNING_TABLES:
        del parts[0]
    word = "_".join(parts)
    keys = [key for key in SETTING_FIELDS if key != "http"]  # it resembles too many other names
    reordered = [key for key in keys if sorted(key.split("_")) == sorted(parts)]
    completed = [key for key in keys if key.startswith(f"{word}_") and len(word) > len("command")]
    matches = reordered or get_close_matches(word, keys, 1, _SIMILARITY_MIN) or completed
    return matches[0] if len(matches) == 1 else ""


def _parse(key: str, value: object, name: str) -> Any:
    """Validate a value like one in the file. ``name`` is its origin, for the error."""
    if key in MUST_MATCH_KEYS:
        raise ConfigurationInvalid(f"{name} is not allowed: {_MUST_MATCH}")
    try:
        return check_setting(key, _as_in_toml(SETTING_FIELDS[key].default, value))
    except ValueError as error:
        if key in SECRET_KEYS:
            raise ConfigurationInvalid(f"{name} is invalid; {error}") from None
        raise ConfigurationInvalid(f"{name} is {value!r}; {error}") from error


def _as_in_toml(default: object, value: object) -> object:
    """Convert to the type that the file would have. The validator reports what remains wrong."""
    if isinstance(value, timedelta) and isinstance(default, float):
        return value.total_seconds()
    if isinstance(value, tuple):
        return list(value)
    if isinstance(value, str):
        with suppress(ValueError, RecursionError):
            if isinstance(default, int):
                return int(value)
            if isinstance(default, tuple):
                is_json = value.lstrip().startswith("[")
                return json.loads(value) if is_json else value.replace(",", " ").split()
    return value


def describe_settings(file: ClusterFile, http: str) -> dict[str, dict[str, Any]]:
    """Return the value and the source of each key that is set, with the secrets hidden.

    A key of the file counts only if it differs from its default, because a node writes them all.
    ``http`` is the node's monitoring address, which its own entry may set.
    """
    described = {}
    for name in TUNING_TABLES:
        table = getattr(file, name)
        for each in fields(table):
            key = each.name
            value = http if key == "http" else getattr(table, key)
            if key in file.overrides or value != each.default:
                shown = "(hidden)" if key in SECRET_KEYS and value else value
                described[key] = {
                    "value": list(shown) if isinstance(shown, tuple) else shown,
                    "source": file.overrides[key].source if key in file.overrides else "file",
                }
    return described

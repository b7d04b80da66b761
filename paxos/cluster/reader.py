"""Parsing and validation of ``cluster.toml``."""

from __future__ import annotations

import difflib
import os
import re
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, TypeVar, get_args
from urllib.parse import urlsplit

import transports
from paxos.cluster.lineage import Origin
from paxos.cluster.model import (
    FILE_NAME,
    FOUNDERS_MAX,
    FRAME_SLACK,
    HOST_AND_PORT,
    KEYS,
    SECRET_KEYS,
    SETTING_FIELDS,
    ClusterFile,
    ClusterFileInvalid,
    NodeEntry,
    PartName,
    StorageKind,
)
from paxos.codec import SNAPSHOT_CHUNK_BYTES_MAX
from paxos.core.config import ALPHA, FEATURE, FEATURE_BASELINE
from paxos.core.config import NODES_MAX as MEMBERS_MAX
from paxos.core.errors import ConfigurationInvalid
from paxos.core.limits import Limits, Timing
from paxos.core.settings import SettingKind
from paxos.input.quantities import QuantityInvalid, parse_seconds, parse_size
from paxos.input.text import InputInvalid, read_text
from paxos.input.toml_document import parse_toml
from paxos.runtime.options import NodeOptions
from paxos.security.settings import TlsSettings, read_settings
from paxos.transport import FRAME_BYTES_MAX
from transports.address import DEFAULT_WEBSOCKET_PORTS
from transports.forwarded_for import Forwarders
from transports.http_proxy import parse_proxy

T = TypeVar("T")


def load(path: str | os.PathLike[str]) -> ClusterFile:
    """Read and validate a cluster file.

    Raises:
        ClusterFileInvalid: The file is unreadable, is not TOML, or has an invalid setting.
    """
    path = Path(path)
    try:
        text = read_text(path)
    except OSError as error:
        advice = "connect with the nodes' URLs instead, or create the file with 'paxos init DIR'"
        if os.path.isfile(path / FILE_NAME):
            advice = f"use {path / FILE_NAME}"
        elif re.fullmatch(r"[^/]+:\d+", str(path)):
            advice = f"to connect to a node, use a URL like tcp://{path}"
        elif re.match(r"[^/]+:\d+[/,]", str(path)):
            advice = "to connect to nodes, begin each URL with its scheme, such as ws:// or tcp://"
        raise ClusterFileInvalid(f"{path}: cannot be read ({error.strerror}); {advice}") from error
    except InputInvalid as error:
        raise ClusterFileInvalid(f"{path}: {error}") from error
    return parse(text, path)


def parse(text: str, path: Path) -> ClusterFile:
    """Parse and validate a cluster file's text. ``path`` is used for errors and relative paths.

    Raises:
        ClusterFileInvalid: As for ``load``.
    """
    try:
        document = parse_toml(text)
    except InputInvalid as error:
        raise ClusterFileInvalid(f"{path}: {error}") from error
    root = _Table(path, "", document)
    root.reject_unknown_keys({*KEYS[""], *(name for name in KEYS if name), "tls"})
    nodes = _parse_nodes(root)
    joined = _parse_joined_nodes(root, nodes)
    limits = root.read_dataclass("limits", Limits)
    try:
        check_size_limits(limits)
    except ValueError as error:
        raise root.table("limits").make_error(str(error)) from error
    cluster = ClusterFile(
        path=path,
        cluster=root.read("cluster", check_cluster_id),
        nodes=nodes,
        machines=_parse_machines(root),
        alpha=root.read("alpha", partial(_parse_integer, at_least=1), ALPHA),
        limits=limits,
        timing=root.read_dataclass("timing", Timing),
        serving=root.read_dataclass("serving", NodeOptions),
        storage=root.read("storage", partial(_parse_choice, get_args(StorageKind)), "segments"),
        # A hand-written file may omit the key. The cluster then starts at the first feature level.
        feature=root.read("feature", _parse_feature_level, FEATURE_BASELINE),
        joined=joined,
        tls=_parse_tls(root),
        origin=_parse_origin(root.table("origin")),
    )
    _check_roles(root, cluster)
    return cluster


def _parse_tls(root: _Table) -> TlsSettings | None:
    table = root.table("tls")
    if not table.values:
        return None
    try:
        return read_settings(table.values)
    except ValueError as error:
        raise table.make_error(str(error)) from error


def _parse_origin(table: _Table) -> Origin | None:
    if not table.values:
        return None
    table.reject_unknown_keys(KEYS["origin"])
    return Origin(
        cluster=table.read("cluster", check_cluster_id),
        slot=table.read("slot", partial(_parse_integer, at_least=0)),
        urls=table.read("urls", partial(_parse_list, _parse_text)),
        is_successor=table.read("is_successor", partial(_parse_choice, (True, False))),
        created_at=table.read("created_at", partial(_parse_integer, at_least=1)),
        line=table.read("line", partial(_parse_list, check_cluster_id)),
        root=table.read("root", check_cluster_id),
        points=table.read("points", partial(_parse_list, _parse_text)),
    )


def _check_roles(root: _Table, cluster: ClusterFile) -> None:
    try:
        cluster.configurations()
    except ConfigurationInvalid as error:
        raise root.make_error(f"the nodes do not form a valid cluster: {error}") from error


_REQUIRED: Any = object()


class _Table:
    """One TOML table, with its name for error messages."""

    def __init__(self, path: Path, name: str, values: dict[str, Any]) -> None:
        self.values = values
        self.path = path
        self._name = name

    def make_error(self, text: str) -> ClusterFileInvalid:
        location = f"{self.path}: {self._name}" if self._name else f"{self.path}"
        return ClusterFileInvalid(f"{location}: {text}")

    def reject_unknown_keys(self, known_keys: Iterable[str]) -> None:
        names = sorted(known_keys)
        for key in self.values:
            if key not in names:
                matches = difflib.get_close_matches(key, names, n=1)
                hint = (
                    f"did you mean {matches[0]!r}?"
                    if matches
                    else f"valid keys: {', '.join(names)}"
                )
                raise self.make_error(f"unknown key {key!r}; {hint}")

    def read(self, key: str, check: Callable[[Any], T], default: T = _REQUIRED) -> T:
        """Return the value of ``key``, validated by ``check``, which raises ValueError."""
        if key not in self.values:
            if default is _REQUIRED:
                raise self.make_error(f"key {key!r} is missing")
            return default
        value = self.values[key]
        try:
            return check(value)
        except ValueError as error:
            if key in SECRET_KEYS:
                raise self.make_error(f"key {key!r} is invalid; {error}") from None
            raise self.make_error(f"key {key!r} is {value!r}; {error}") from error

    def table(self, key: str) -> _Table:
        value = self.values.get(key, {})
        if not isinstance(value, dict):
            raise self.make_error(f"{key!r} must be a table: write [{key}] on a line of its own")
        return _Table(self.path, f"[{key}]", value)

    def read_dataclass(self, key: str, kind: Callable[..., T]) -> T:
        """Build a settings dataclass from the table ``key``. Omitted keys get defaults."""
        table = self.table(key)
        table.reject_unknown_keys(KEYS[key])
        settings = {name: table.read(name, partial(check_setting, name)) for name in table.values}
        try:
            return kind(**settings)
        except ConfigurationInvalid as error:
            raise table.make_error(str(error)) from error


def check_setting(key: str, value: object) -> Any:
    """Return the valid value of a tuning key, or raise ``ValueError``."""
    kind = SETTING_FIELDS[key].metadata["kind"]
    if isinstance(kind, tuple):
        return _parse_choice(kind, value)
    validators: dict[SettingKind, Callable[[Any], Any]] = {
        "count": partial(_parse_integer, at_least=1),
        "bytes": _parse_byte_size,
        "seconds": _parse_duration,
        "address": check_http_address,
        "networks": _parse_trusted_proxies,
        "origins": _parse_origins,
        "proxy": _parse_connect_proxy,
    }
    return validators[kind](value)


def _parse_integer(value: object, at_least: int) -> int:
    if isinstance(value, bool) or not isinstance(value, int) or not at_least <= value < 2**63:
        raise ValueError(f"it must be an integer of at least {at_least}")
    return value


def _parse_feature_level(value: object) -> int:
    feature = _parse_integer(value, at_least=FEATURE_BASELINE)
    if feature > FEATURE:
        raise ValueError(
            f"this release supports feature levels up to {FEATURE}; upgrade to a later release"
        )
    return feature


def _parse_byte_size(value: object) -> int:
    if isinstance(value, str):
        try:
            value = parse_size(value)
        except QuantityInvalid as error:
            raise ValueError(str(error)) from error
    return _parse_integer(value, at_least=1)


def _parse_duration(value: object) -> float:
    if isinstance(value, str):
        try:
            value = parse_seconds(value)
        except QuantityInvalid as error:
            raise ValueError(str(error)) from error
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 < value <= 86_400:
        raise ValueError("it must be a number of seconds, above 0 and at most 86400")
    return float(value)


def _parse_text(value: object) -> str:
    if not isinstance(value, str) or not value:
        raise ValueError("it must be a non-empty string")
    return value


def _parse_list[T](check: Callable[[object], T], value: object) -> tuple[T, ...]:
    if not isinstance(value, list):
        raise ValueError("it must be a list")
    return tuple(map(check, value))


def _parse_origins(value: object) -> tuple[str, ...]:
    hint = 'it must be a list of browser origins, like ["https://console.example"]'
    if not isinstance(value, list):
        raise ValueError(hint)
    for each in value:
        scheme, _, host = each.partition("://") if isinstance(each, str) else ("", "", "")
        if not scheme or not host or "/" in host:
            raise ValueError(f"{hint}: only scheme, host and port, without a path")
    return tuple(value)


def _parse_trusted_proxies(value: object) -> tuple[str, ...]:
    try:
        if isinstance(value, list) and all(isinstance(each, str) for each in value):
            Forwarders(value)
            return tuple(value)
    except ValueError:
        pass  # reported below, with the expected format
    raise ValueError('it must be a list of addresses, like ["10.0.0.5", "10.0.1.0/24"]')


def _parse_connect_proxy(value: object) -> str:
    if not isinstance(value, str):
        raise ValueError("it must be a string")
    if value:
        parse_proxy(value)
    return value


def _parse_choice(choices: tuple[object, ...], value: object) -> Any:
    if value not in choices:
        raise ValueError(f"it must be one of: {', '.join(map(repr, choices))}")
    return value


def check_cluster_id(value: object) -> str:
    """Return a valid cluster ID, or raise ``ValueError``."""
    text = _parse_text(value)
    if len(text) != 32 or any(c not in "0123456789abcdef" for c in text):
        raise ValueError("it must be 32 lowercase hex digits, as 'paxos status --json' shows it")
    return text


def check_url(value: object) -> str:
    """Return a valid node URL, or raise ``ValueError``."""
    text = _parse_text(value)
    hint = "write it like tcp://127.0.0.1:7001"
    parts = urlsplit(text)
    known_schemes = transports.schemes()
    if parts.scheme not in known_schemes:
        raise ValueError(f"its scheme must be one of {', '.join(known_schemes)}: {hint}")
    if parts.scheme not in HOST_AND_PORT:
        return text  # the transport validates the rest of the URL
    is_websocket = parts.scheme in DEFAULT_WEBSOCKET_PORTS
    try:
        port = parts.port
    except ValueError as error:
        raise ValueError(f"its port must be between 1 and 65535: {hint}") from error
    if not parts.hostname or not (port or (is_websocket and port is None)):
        raise ValueError(f"it needs a host and a port from 1 to 65535: {hint}")
    if is_websocket and parts.query:
        # Nodes store it, and one of release 1.0.0 can neither dial it nor open such a directory.
        raise ValueError("a node's URL may have a path, but no query: route by the path instead")
    has_path = parts.path not in ("", "/") and not is_websocket
    if has_path or parts.query or parts.fragment or parts.username:
        raise ValueError(f"nothing may follow the port or precede the host: {hint}")
    return text


def check_http_address(value: object) -> str:
    """Return a valid ``host:port`` or an empty string, or raise ``ValueError``."""
    hint = 'it must be a host and a port, like "127.0.0.1:9101" or "[::1]:9101"'
    if not isinstance(value, str):
        raise ValueError(hint)
    try:
        parts = urlsplit(f"//{value}")
        is_host_and_port = parts.hostname and parts.port and parts.netloc == value
    except ValueError as error:
        raise ValueError(hint) from error
    if value and not (is_host_and_port and "@" not in value):
        raise ValueError(hint)
    return value


def _parse_machine_class(value: object) -> str:
    if value == "":
        return ""  # the application passes it to open_node
    text = _parse_text(value)
    module, _, name = text.partition(":")
    parts = module.split(".")
    if not name.isidentifier() or not all(part.isidentifier() for part in parts):
        raise ValueError('it must be "module:Class", like "statemachines.edge_config:EdgeConfig"')
    return text


def _parse_nodes(root: _Table) -> tuple[NodeEntry, ...]:
    entries = root.values.get("nodes")
    if not isinstance(entries, list) or not entries:
        raise root.make_error("no nodes are defined: write one [[nodes]] table for each")
    if len(entries) > FOUNDERS_MAX:
        raise root.make_error(
            f"it has {len(entries)} nodes; more than {FOUNDERS_MAX} are not supported"
        )
    nodes = [
        _parse_node(root, "nodes", position, entry) for position, entry in enumerate(entries, 1)
    ]
    _reject_duplicates(root, "nodes", "id", [node.id for node in nodes])
    _reject_duplicates(root, "nodes", "url", [node.url.rstrip("/") for node in nodes])
    _reject_duplicates(root, "nodes", "data", [os.path.normpath(node.data) for node in nodes])
    missing = sorted(set(range(1, len(nodes) + 1)) - {node.id for node in nodes})
    if missing:
        raise root.make_error(
            f"node {missing[0]} is missing: {len(nodes)} nodes need the IDs 1 to {len(nodes)}"
        )
    return tuple(sorted(nodes, key=lambda node: node.id))


def _parse_joined_nodes(root: _Table, nodes: Sequence[NodeEntry]) -> tuple[NodeEntry, ...]:
    entries = root.values.get("joined", [])
    if not isinstance(entries, list):
        raise root.make_error("'joined' must be tables: write [[joined]] on a line of its own")
    if len(nodes) + len(entries) > MEMBERS_MAX:
        raise root.make_error(f"it lists more than {MEMBERS_MAX} nodes")
    joined = [
        _parse_node(root, "joined", position, entry) for position, entry in enumerate(entries, 1)
    ]
    _reject_duplicates(root, "joined", "id", [node.id for node in joined])
    # A removed node's URL may be reused, but its data directory may not.
    directories = [os.path.normpath(node.data) for node in nodes]
    _reject_duplicates(root, "joined", "data", [os.path.normpath(node.data) for node in joined])
    for position, node in enumerate(joined, 1):
        if node.id <= len(nodes):
            raise root.make_error(
                f"[[joined]] number {position} has the ID {node.id} of an initial node; IDs are"
                " never reused"
            )
        if os.path.normpath(node.data) in directories:
            raise root.make_error(
                f"[[joined]] number {position} has the 'data' of an initial node, {node.data!r};"
                " give it its own directory"
            )
    return tuple(sorted(joined, key=lambda node: node.id))


def _parse_node(root: _Table, kind: str, position: int, entry: object) -> NodeEntry:
    name = f"[[{kind}]] number {position}"
    if not isinstance(entry, dict):
        raise root.make_error(f"{name} must be a table: write [[{kind}]] on a line of its own")
    table = _Table(root.path, name, entry)
    table.reject_unknown_keys(KEYS[kind])
    return NodeEntry(
        id=table.read("id", partial(_parse_integer, at_least=1)),
        url=table.read("url", check_url),
        data=table.read("data", _parse_text),
        incarnation=table.read("incarnation", partial(_parse_integer, at_least=0)),
        part=table.read("part", partial(_parse_choice, get_args(PartName)), "voter"),
        http=table.read("http", check_http_address, ""),
    )


def _reject_duplicates(root: _Table, kind: str, key: str, values: list[Any]) -> None:
    for position, value in enumerate(values):
        if value in values[:position]:
            first = values.index(value) + 1
            raise root.make_error(
                f"[[{kind}]] number {first} and number {position + 1} have the same {key!r},"
                f" {value!r}; give each node its own"
            )


def _parse_machines(root: _Table) -> dict[str, str]:
    table = root.table("machines")
    if not table.values:
        raise table.make_error('no state machine is defined: write name = "module:Class"')
    return {name: table.read(name, _parse_machine_class) for name in table.values}


def check_size_limits(limits: Limits) -> None:
    """Raise ``ValueError`` if the sizes do not fit each other, or a frame."""
    # A batch exceeds batch_bytes_max only if it holds a single larger submission.
    largest_batch_bytes = max(limits.batch_bytes_max, limits.submission_bytes_max)
    if limits.promise_bytes_max + largest_batch_bytes + FRAME_SLACK > FRAME_BYTES_MAX:
        raise ValueError(
            "promise_bytes_max and the larger of batch_bytes_max and submission_bytes_max add up"
            f" to {limits.promise_bytes_max + largest_batch_bytes} bytes, which does not fit"
            " a frame of"
            f" {FRAME_BYTES_MAX} bytes; lower one of them"
        )
    if limits.submission_bytes_max < limits.command_bytes_max + FRAME_SLACK:
        raise ValueError(
            f"submission_bytes_max must be at least {FRAME_SLACK} bytes above command_bytes_max,"
            " so that the largest command fits in a submission; raise it"
        )
    if limits.pending_bytes_max < limits.submission_bytes_max:
        raise ValueError(
            "pending_bytes_max is below submission_bytes_max, so the largest submission would"
            " always be rejected; raise it"
        )
    if limits.snapshot_chunk_bytes > SNAPSHOT_CHUNK_BYTES_MAX:
        raise ValueError(
            f"snapshot_chunk_bytes is above {SNAPSHOT_CHUNK_BYTES_MAX}, the largest chunk that"
            " fits in a frame; lower it"
        )

"""Conversion between a founding record and a node's ``cluster.toml``."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import asdict, replace
from typing import Any

from paxos.cluster import ClusterFile, NodeEntry, PartName, dump, parse
from paxos.core.config import Member, Part
from paxos.core.limits import Limits, Timing
from paxos.formation.messages import BootstrapRecord, SettingValue
from paxos.net.urls import address, without_scheme
from paxos.runtime.options import NodeOptions

_TOP_LEVEL_KEYS = ("alpha", "feature", "storage")
_LOCAL_KEYS = ("http", "connect_proxy", "origins", "forwarded_by")
"""The keys of ``[serving]`` that describe one host's network, so that no node inherits them."""

_ROLE_NAMES: Mapping[Part, PartName] = {
    Part.LEARNER: "learner",
    Part.VOTER: "voter",
    Part.WITNESS: "witness",
}


def inherited_settings(file: ClusterFile) -> dict[str, SettingValue]:
    """Return the settings that a new node inherits from its peers. Overrides are not among them."""
    file = file.without_overrides()
    top_level_settings = {key: getattr(file, key) for key in _TOP_LEVEL_KEYS}
    serving, defaults = _inheritable(file.serving), asdict(NodeOptions())
    serving = {key: value for key, value in serving.items() if value != defaults[key]}
    return top_level_settings | asdict(file.limits) | asdict(file.timing) | serving


def _inheritable(options: NodeOptions) -> dict[str, Any]:
    values = {key: value for key, value in asdict(options).items() if key not in _LOCAL_KEYS}
    if options.http_values in ("names", "show"):  # only the operator knows if the new port is safe
        del values["http_values"]
    return values


def record_from_file(file: ClusterFile) -> BootstrapRecord:
    """Return the record of the cluster in a file."""
    return BootstrapRecord(
        file.cluster, file.configurations().latest.members, inherited_settings(file), file.origin
    )


def file_from_record(
    record: BootstrapRecord, local: ClusterFile, members: Iterable[Member] = ()
) -> ClusterFile:
    """Return a validated cluster file.

    Args:
        record: Supplies the cluster ID, its origin, the founders and the shared settings.
        local: Supplies the path, the state machines and ``[tls]``. If it is a stored file, it also
            supplies ``[serving]``, which the operator may have tuned for this node.
        members: The current members, which the node contacts at startup.

    Raises:
        ConfigurationInvalid: The record is invalid, or needs a later release.
    """

    def inherit_settings(defaults: Mapping[str, Any]) -> dict[str, Any]:
        settings = record.settings
        return {k: settings[k] for k, v in defaults.items() if type(settings.get(k)) is type(v)}

    serving = {} if local.nodes else inherit_settings(_inheritable(local.serving))
    initial_member_count = len(record.founders)
    merged = replace(
        local,
        cluster=record.cluster,
        origin=record.origin,
        nodes=tuple(_make_node_entry(each, _ROLE_NAMES[each.part]) for each in record.founders),
        joined=tuple(
            _make_node_entry(m, "voter") for m in members if m.node > initial_member_count and m.url
        ),
        limits=Limits(**inherit_settings(asdict(local.limits))),
        timing=Timing(**inherit_settings(asdict(local.timing))),
        serving=replace(local.serving, **serving),
        **inherit_settings({key: getattr(local, key) for key in _TOP_LEVEL_KEYS}),
    )
    return parse(dump(merged), merged.path)


def with_current_urls(file: ClusterFile, members: Iterable[Member]) -> ClusterFile:
    """Return a file whose entries have the URLs of ``members``, unless two would share a URL."""
    urls = {each.voter: each.url for each in members if each.url}

    def update(entries: Iterable[NodeEntry]) -> tuple[NodeEntry, ...]:
        current = ((each, urls.get(file.voter(each.id), each.url)) for each in entries)
        return tuple(
            each if without_scheme(url) == without_scheme(each.url) else replace(each, url=url)
            for each, url in current
        )

    nodes = update(file.nodes)
    is_unique = len({address(each.url) for each in nodes}) == len(nodes)
    return replace(file, nodes=nodes if is_unique else file.nodes, joined=update(file.joined))


def _make_node_entry(member: Member, role: PartName) -> NodeEntry:
    return NodeEntry(member.node, member.url, f"node-{member.node}", member.incarnation, role)

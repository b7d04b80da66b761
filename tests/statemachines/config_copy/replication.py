"""Replicates a configuration store into an edge's copy, without a network."""

from __future__ import annotations

from paxos.core.state_machine import CommandFailed, Stamp
from statemachines.config_copy.machine import MODE_REPLACE, MODE_UPDATE, ConfigCopy
from statemachines.config_copy.requests import (
    CopyPosition,
    apply_changes_command,
    changes_since_query,
    decode_changes,
    decode_status,
    status_query,
    switch_state_commands,
)
from statemachines.edge_config import client
from statemachines.edge_config.client import KeyValue
from statemachines.edge_config.machine import EdgeConfig

SCOPE = ("a/", "g/")


def at(time: int = 5) -> Stamp:
    return Stamp(1, 0, time)


def items_of(machine: EdgeConfig, prefix: str) -> tuple[KeyValue, ...]:
    return client.decode_page(machine.query(client.range_query(prefix))).items


def follow(source: EdgeConfig, copy: ConfigCopy, life: str = "one") -> bool:
    """Update a copy as an edge does. Return whether incremental changes were enough."""
    present = decode_status(copy.query(status_query())).position
    known = (present.cluster_id, present.scope) == (life, SCOPE)
    if known:
        try:
            query = changes_since_query(SCOPE, present.revision)
            while True:
                through, items = decode_changes(source.query(query))
                copy.apply(apply_changes_command(present, through, items), at())
                if not items:
                    return True
                present = present._replace(revision=through)
                query = changes_since_query(SCOPE, through)
        except CommandFailed as failure:
            assert isinstance(client.decode_failure(failure), client.RevisionCompacted)
    revision = client.decode_stats(source.query(client.stats_query())).revision
    there = {each.key: each for prefix in SCOPE for each in items_of(source, prefix)}
    before = {k.key: k for prefix in SCOPE for k in items_of(copy, prefix)} if known else {}
    changed = [
        (v.key, v.value, v.content_type, v.create_revision, v.mod_revision, v.version, v.time)
        for v in there.values()
        if before.get(v.key) != v
    ]
    gone = [(key, None, "", 0, 0, 0, 0) for key in before if key not in there]
    how = MODE_UPDATE if known else MODE_REPLACE
    for command in switch_state_commands(
        CopyPosition(life, SCOPE, revision), [*changed, *gone], how
    ):
        copy.apply(command, at())
    return False

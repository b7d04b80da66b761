"""A program at a site, and the properties that its edge must have.

Only this program writes the keys below ``SITE/cam/``. It writes equal values, often in one batch,
so the cluster's history of those keys must equal the acknowledged writes. All sites and the cluster
write the keys below ``shared/``, with distinct values of any size, which provokes conflicts.
"""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from types import SimpleNamespace
from typing import Any, Final

import trio

from jepsen_like.node_sim.edges.cluster import COMMAND_BYTES_MAX, StoreHistory
from jepsen_like.node_sim.edges.edge import Edge
from jepsen_like.outcome import Violation
from jepsen_like.sim.rng import stream
from jepsen_like.world.process import Process
from paxos.client.freshness import Answer
from paxos.client.sync.wrappers import run_sync
from paxos.core.client.events import Failed
from paxos.edge.follower import CONFIG_MACHINE
from paxos.edge.saved_conflicts import read_conflict
from paxos.edge.staleness import elapsed_us
from paxos.errors import RequestRefused
from paxos.fleet.key_layout import is_setting_key
from statemachines.config_copy.requests import (
    CopyStatus,
    decode_key_infos,
    decode_status,
    key_info_query,
    status_query,
)
from statemachines.edge_config import client
from statemachines.edge_config.format import FORMAT_WITH_LEASES
from statemachines.edge_config.json_client import ConfigStore
from statemachines.edge_config.mvcc import KEY, REVISION, VALUE

SITE_KEY_COUNT: Final = 8
SITE_VALUES: Final = (b"open", b"open", b"shut", None)
STALENESS_TOLERANCE_US: Final = 10
SHARED_KEYS: Final = ("shared/a", "shared/b")


class SiteWorkload:
    """Writes and reads at one edge, and checks the results."""

    def __init__(self, edge: Edge, history: StoreHistory) -> None:
        self.edge = edge
        self.is_writing = True
        self._history = history
        self._rng = stream(edge.run.seed, "program", edge.site)
        self._device_prefix = f"{edge.site}/cam"
        self._submitted: dict[bytes, dict[str, bytes | None]] = {}  # the changes of each command
        self._site_writes: list[dict[str, bytes | None]] = []  # the acknowledged changes, in order
        self._expected_values: dict[str, bytes] = {}  # their result
        # The key of each acknowledged shared value.
        self._shared_key_by_value: dict[bytes, str] = {}
        self._revision = 0
        edge.on_applied = self._on_applied
        edge.check_staleness = self._check_staleness

    def _edge_status(self) -> CopyStatus:
        return decode_status(self.edge.machine.query(status_query()))

    async def run(self, _: Process) -> None:
        """Write and read until ``is_writing`` is cleared."""
        async with self.edge.connect() as local:
            while self.is_writing:
                # An edge accepts no clients before its first copy.
                if self._edge_status().position.cluster_id:
                    is_shared = self._rng.random() < 1 / 3
                    commands = self._make_shared_write() if is_shared else self._make_site_writes()
                    for outcome in await local.submit_many(CONFIG_MACHINE, commands):
                        if isinstance(outcome, Failed):
                            text = f"{self.edge.site} rejects a write: {outcome.reason}"
                            raise Violation("progress", text)
                    with suppress(RequestRefused):  # the edge is down
                        await self._read(ConfigStore(local))
                await trio.sleep(self._rng.random() * self._rng.choice([0.1, 2, 20]))

    def _make_site_writes(self) -> list[bytes]:
        rng = self._rng
        keys = [
            f"{self._device_prefix}/{number}" for number in range(rng.choice([1, SITE_KEY_COUNT]))
        ]
        batch = [
            {key: rng.choice(SITE_VALUES) for key in rng.choices(keys, k=rng.choice([1, 1, 4]))}
            for _ in range(rng.choice([1, 5]))
        ]
        commands = [
            client.transaction_command(
                (), [client.Put(k, v) if v else client.Delete(k) for k, v in write.items()]
            )
            for write in batch
        ]
        if len(set(commands)) < len(commands):
            self.edge.run.record(self.edge.site, "equal writes in one batch")
        self._submitted |= zip(commands, batch, strict=True)
        return commands

    def _make_shared_write(self) -> list[bytes]:
        rng = self._rng
        size = rng.choice([0, 0, 0, COMMAND_BYTES_MAX - rng.randrange(300), 2 * COMMAND_BYTES_MAX])
        value = f"{self.edge.site} {len(self._submitted)} ".encode().ljust(size, b"x")
        command = client.put_command(key := rng.choice(SHARED_KEYS), value)
        self._submitted[command] = {key: value}
        return [command]

    def _on_applied(self, command: bytes) -> None:
        """Count a write as acknowledged once it is in the log, because its reply may be sent."""
        self._check_revision()
        if (write := self._submitted.get(command)) is None:
            return
        self.edge.run.record(self.edge.site, "write acknowledged")
        if write.keys() <= set(SHARED_KEYS):
            self._shared_key_by_value |= {value: key for key, value in write.items() if value}
        elif changes := {k: v for k, v in write.items() if v or k in self._expected_values}:
            self._site_writes.append(changes)
            self._expected_values = {
                key: value for key, value in (self._expected_values | changes).items() if value
            }

    async def _read(self, config: ConfigStore) -> None:
        method, count = self._rng.choice(["get", "list", "effective"]), len(self._site_writes)
        expected = self._expected_values
        if method == "get":
            key = f"{self._device_prefix}/{self._rng.randrange(SITE_KEY_COUNT)}"
            entries = [entry] if (entry := await config.get(key)) else []
            expected = {key: expected[key]} if key in expected else {}
        elif method == "list":
            entries = list(await config.list(f"{self._device_prefix}/"))
        else:
            entries = list((await config.effective(self._device_prefix)).values())
        found = {
            each.key: each.value for each in entries if each.key.startswith(self._device_prefix)
        }
        if len(self._site_writes) > count:
            return  # a write that had timed out has completed meanwhile
        if found != expected:
            text = f"{method} at {self.edge.site} returned {found}, not {expected}"
            raise Violation("read-your-writes", text)
        self.edge.run.record(self.edge.site, "read checked", method)

    def _check_revision(self) -> None:
        """Check that the copy never goes back, and equals the cluster's state at its revision."""
        metadata, site = self._edge_status().position, self.edge.site
        if metadata.revision < self._revision:
            raise Violation("exact copy", f"{site} went back from revision {self._revision}")
        if metadata.revision == self._revision:
            return
        self._revision = metadata.revision
        for prefix in metadata.scope:
            state = {
                item[KEY]: item[REVISION] if item[VALUE] is not None else 0
                for item in self._history.changes[prefix]
                if item[REVISION] <= metadata.revision
            }
            if self._key_revisions(prefix) != {key: at for key, at in state.items() if at}:
                raise Violation("exact copy", f"{prefix} at {site} is wrong at {metadata.revision}")

    def _check_staleness(self, age: int) -> None:
        """Check that the copy has every setting that was written more than ``age`` us ago."""
        metadata, cluster, site = self._edge_status().position, self._history, self.edge.site
        for revision in range(metadata.revision + 1, len(cluster.revisions)):
            keys = [item[KEY] for item in cluster.revisions[revision]]
            if any(key.startswith(metadata.scope) and is_setting_key(key) for key in keys):
                actual = elapsed_us() - cluster.acknowledged_at[revision]
                if actual > age + STALENESS_TOLERANCE_US:
                    text = f"{site} reports an age of {age} us, but lacks revision {revision}"
                    raise Violation("bounded staleness", f"{text}, written {actual} us ago")
                self.edge.run.record(site, "age checked while behind")
                return

    def _key_revisions(self, prefix: str) -> dict[str, int]:
        found: dict[str, int] = {}
        start: str | None = ""
        while start is not None:
            query = key_info_query(prefix, start, 1000, None, FORMAT_WITH_LEASES)
            _, names, start = decode_key_infos(self.edge.machine.query(query))
            found |= {name.key: name.revision for name in names}
        return found

    def has_converged(self) -> bool:
        """Return whether the edge has uploaded every write, and has every change of a setting."""
        copy = self._edge_status()
        return (
            bool(copy.position.cluster_id)
            and not copy.pending_count
            and all(
                item[REVISION] <= copy.position.revision or not is_setting_key(item[KEY])
                for prefix in self.edge.scope
                for item in self._history.changes[prefix]
            )
        )

    def check_uploads(self) -> None:
        """Check that every acknowledged write was applied once and in order, or else saved."""
        site, cluster = self.edge.site, self._history
        applied = [
            site_changes
            for changes in cluster.revisions
            if (
                site_changes := {
                    c[KEY]: c[VALUE] for c in changes if c[KEY].startswith(self._device_prefix)
                }
            )
        ]
        if applied != self._site_writes:
            text = (
                f"{site} acknowledged {len(self._site_writes)} writes; the cluster"
                f" applied {len(applied)}"
            )
            raise Violation("exactly-once upload", f"{text}, or in another order")
        counts = Counter(item[VALUE] for item in cluster.changes["shared/"])
        reader: Any = SimpleNamespace(query=self._query_cluster)
        for value, key in self._shared_key_by_value.items():
            conflict_keys = {
                each.kept_as for each in self.edge.results if each.wanted == {key: value}
            }
            saved_conflicts = [
                run_sync(read_conflict(client.EdgeConfigClient(reader), at))
                for at in sorted(conflict_keys)
                if at
            ]
            if len(conflict_keys) != 1 or counts[value] + saved_conflicts.count({key: value}) != 1:
                text = f"{value[:12]!r} was applied {counts[value]} times"
                raise Violation(
                    "exactly-once upload", f"{text}, and reported as {sorted(conflict_keys)}"
                )

    async def _query_cluster(self, _machine: str, query: bytes, *_: object) -> Answer:
        return Answer(0, self._history.machine.query(query))

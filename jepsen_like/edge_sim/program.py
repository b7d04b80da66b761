"""A program at a site, and the properties that its edge must have.

Only this program writes the keys below ``SITE/cam/``. It writes equal values, often in one batch,
so the cluster's history of those keys must equal the acknowledged writes. All sites and the cluster
write the keys below ``shared/``, with distinct values of any size, which provokes conflicts.
"""

from __future__ import annotations

from collections import Counter
from types import SimpleNamespace
from typing import Any, Final

import trio

from jepsen_like.edge_sim.world import COMMAND_BYTES_MAX, Edge, LocalClient
from paxos.client.freshness import Answer
from paxos.client.sync.wrappers import run_sync
from paxos.core.state_machine import CommandFailed
from paxos.edge.saved_conflicts import read_conflict
from paxos.edge.staleness import elapsed_us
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


class Violation(Exception):
    """A property does not hold."""

    def __init__(self, name: str, text: str) -> None:
        super().__init__(f"{name}: {text}")
        self.name, self.text = name, text


class SiteWorkload:
    """Writes and reads at one edge, and checks the results."""

    def __init__(self, edge: Edge) -> None:
        self.edge = edge
        self.is_writing = True
        self._rng = edge.run.rng
        self._device_prefix = f"{edge.site}/cam"
        self._site_writes: list[dict[str, bytes | None]] = []  # the acknowledged changes, in order
        self._expected_values: dict[str, bytes] = {}  # their result
        # The key of each acknowledged shared value.
        self._shared_key_by_value: dict[bytes, str] = {}
        self._revision = 0
        edge.check = self._check_revision
        edge.check_staleness = self._check_staleness

    def _edge_status(self) -> CopyStatus:
        return decode_status(self.edge.machine.query(status_query()))

    async def run(self) -> None:
        """Write and read until ``is_writing`` is cleared."""
        while self.is_writing:
            # An edge accepts no clients before its first copy.
            if self._edge_status().position.cluster_id:
                if "disk full" not in self.edge.faults:
                    self._rng.choice(
                        [self._write_site_keys, self._write_site_keys, self._write_shared_key]
                    )()
                await self._read()
            await trio.sleep(self._rng.random() * self._rng.choice([0.1, 2, 20]))

    def _write_site_keys(self) -> None:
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
        self._submit(commands)
        for write in batch:
            changes = {
                key: value for key, value in write.items() if value or key in self._expected_values
            }
            self._expected_values = {
                key: value for key, value in (self._expected_values | changes).items() if value
            }
            if changes:
                self._site_writes.append(changes)

    def _write_shared_key(self) -> None:
        rng = self._rng
        size = rng.choice([0, 0, 0, COMMAND_BYTES_MAX - rng.randrange(300), 2 * COMMAND_BYTES_MAX])
        value = f"{self.edge.site} {len(self._shared_key_by_value)} ".encode().ljust(size, b"x")
        self._shared_key_by_value[value] = rng.choice(SHARED_KEYS)
        self._submit([client.put_command(self._shared_key_by_value[value], value)])

    def _submit(self, commands: list[bytes]) -> None:
        for result in self.edge.apply(commands):
            if isinstance(result, CommandFailed):
                raise Violation("progress", f"{self.edge.site} rejects a write: {result}")
            self.edge.run.record(self.edge.site, "write acknowledged")

    async def _read(self) -> None:
        local: Any = LocalClient(self.edge)
        config, method = ConfigStore(local), self._rng.choice(["get", "list", "effective"])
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
        if found != expected:
            text = f"{method} at {self.edge.site} returned {found}, not {expected}"
            raise Violation("read-your-writes", text)
        self.edge.run.record(self.edge.site, "read checked", how=method)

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
                for item in self.edge.cluster.changes[prefix]
                if item[REVISION] <= metadata.revision
            }
            if self._key_revisions(prefix) != {key: at for key, at in state.items() if at}:
                raise Violation("exact copy", f"{prefix} at {site} is wrong at {metadata.revision}")

    def _check_staleness(self, age: int) -> None:
        """Check that the copy has every setting that was written more than ``age`` us ago."""
        metadata, cluster, site = self._edge_status().position, self.edge.cluster, self.edge.site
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
                for item in self.edge.cluster.changes[prefix]
            )
        )

    def check_uploads(self) -> None:
        """Check that every acknowledged write was applied once and in order, or else saved."""
        site, cluster = self.edge.site, self.edge.cluster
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
        return Answer(0, self.edge.cluster.machine.query(query))

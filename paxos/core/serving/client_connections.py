"""Per-connection state of a replica's clients: result routes, waiting reads and watches.

This state is not replicated. If it is lost, clients retry. Every table has a per-connection limit,
so that one client cannot use up the capacity of others.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Callable, Collection, Hashable, Mapping

from paxos.core.acl import ADMIN_ROLE_SUFFIX
from paxos.core.events import ClientProved
from paxos.core.ids import ClientId, Slot
from paxos.core.limits import Limits
from paxos.core.messages import Read, Watch


class ResultRouteTable:
    """A map from sessions, or from session nonces, to the client that waits for their results.

    Args:
        limit: The maximum number of keys per client. The oldest is evicted first.
    """

    def __init__(self, limit: int) -> None:
        self._routes_per_client_max = limit
        self._owner: dict[Hashable, ClientId] = {}
        # Each client's keys, oldest first.
        self._keys_by_client: dict[ClientId, dict[Hashable, None]] = {}

    def __bool__(self) -> bool:
        return bool(self._owner)

    def add(self, client: ClientId, key: Hashable) -> None:
        """Route the results for ``key`` to ``client`` from now on."""
        previous = self._owner.get(key)
        if previous == client:
            return
        if previous is not None:
            del self._keys_by_client[previous][key]
        keys = self._keys_by_client.setdefault(client, {})
        if len(keys) >= self._routes_per_client_max:
            oldest = next(iter(keys))
            del keys[oldest], self._owner[oldest]
        keys[key] = None
        self._owner[key] = client

    def owner(self, key: Hashable) -> ClientId | None:
        """Return the client that waits for ``key``."""
        return self._owner.get(key)

    def clients(self) -> list[ClientId]:
        """Return every client that has added a route."""
        return list(self._keys_by_client)

    def remove_client(self, client: ClientId) -> None:
        """Forget a client."""
        for key in self._keys_by_client.pop(client, {}):
            del self._owner[key]


class ClientRouting:
    """The connected clients of one node, by connection ID.

    ``waiting`` and ``watches_by_client`` are plain attributes because they are checked for every
    slot. Treat them as read-only.

    Attributes:
        waiting: The reads that wait for a slot to be applied.
        watches_by_client: The pending watches, by client and number.
        watch_counts: The number of pending watches for each state machine.
        max_watch_slot: The highest ``at_least`` of any current or past watch.
    """

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self.identities: dict[ClientId, ClientProved] = {}
        # By session ID, or by (ID, name) with ACLs.
        self.sessions = ResultRouteTable(limits.routes_max)
        self.subscriptions = ResultRouteTable(limits.routes_max)  # the same keys, on a follower
        self.pending_sessions = ResultRouteTable(limits.routes_max)  # by nonce
        self._read_counts: dict[ClientId, int] = {}  # the number that wait for a slot or a barrier
        # The numbers of canceled reads, which are skipped when their turn comes.
        self._canceled_reads: dict[ClientId, set[int]] = {}
        self.waiting: list[tuple[Slot, int, ClientId, Read]] = []  # a heap, by required slot
        self._read_sequence_number = 0
        self.watches_by_client: dict[ClientId, dict[int, Watch]] = {}
        self.watch_counts: Counter[str] = Counter()
        self.max_watch_slot = Slot(0)
        # The pending watches again, by state machine, query, and client and number.
        self._watches_by_query: dict[str, dict[bytes, dict[tuple[ClientId, int], Watch]]] = {}

    def name(self, client: ClientId) -> str:
        """Return the client's authenticated name, or an empty string."""
        identity = self.identities.get(client)
        return "" if identity is None else identity.name

    def acl_name(self, client: ClientId) -> str:
        """Return the client's name for permission checks, with an administrator's role."""
        identity = self.identities.get(client)
        if identity is None:
            return ""
        return identity.name + ADMIN_ROLE_SUFFIX if identity.role_mark else identity.name

    def has_admin_role(self, client: ClientId) -> bool:
        """Whether the client may administer a cluster without an ACL. Plaintext has no roles."""
        identity = self.identities.get(client)
        return identity is None or identity.has_admin_role

    def has_pending_queries(self, client: ClientId) -> bool:
        """Whether the client has a pending read or watch."""
        return client in self._read_counts or client in self.watches_by_client

    def routed_clients(self) -> list[ClientId]:
        """Return every client that has submitted something here."""
        return list(dict.fromkeys(self.pending_sessions.clients() + self.sessions.clients()))

    # --- reads ---

    def admit_read(self, client: ClientId) -> bool:
        """Count a waiting read. Return False if the client is at its limit."""
        count = self._read_counts.get(client, 0)
        if count >= self._limits.reads_max:
            return False
        self._read_counts[client] = count + 1
        return True

    def release_read(self, client: ClientId) -> None:
        """Stop counting an admitted read that was served, refused or redirected."""
        count = self._read_counts.pop(client, 0)
        if count > 1:
            self._read_counts[client] = count - 1
        elif self._canceled_reads:
            self._canceled_reads.pop(client, None)

    def cancel_read(self, client: ClientId, number: int) -> None:
        """Skip a read that still waits for a barrier or a slot. Its query may be slow."""
        if client in self._read_counts:
            numbers = self._canceled_reads.setdefault(client, set())
            if len(numbers) >= self._limits.reads_max:
                numbers.clear()  # most of them had been answered already
            numbers.add(number)

    def await_slot(self, slot: Slot, client: ClientId, read: Read) -> None:
        """Queue an admitted read until ``slot`` is applied."""
        if client in self._read_counts:
            self._read_sequence_number += 1
            heapq.heappush(self.waiting, (slot, self._read_sequence_number, client, read))

    def take_ready_reads(self, applied_through: Slot) -> list[tuple[ClientId, Read]]:
        """Remove, release and return the reads whose required slot is applied."""
        ready: list[tuple[ClientId, Read]] = []
        # rule: wait_for_barrier
        while self.waiting and self.waiting[0][0] <= applied_through:
            _, _, client, read = heapq.heappop(self.waiting)
            if read.number not in self._canceled_reads.get(client, ()):
                ready.append((client, read))
            self.release_read(client)
        return ready

    def take_waiting_reads(
        self, after: Slot, matches: Callable[[Read], bool]
    ) -> list[tuple[ClientId, Read]]:
        """Remove and return the matching reads that wait for a slot above ``after``.

        They stay admitted.
        """
        entries, self.waiting = sorted(self.waiting), []  # a sorted list is a heap
        taken: list[tuple[ClientId, Read]] = []
        for entry in entries:
            slot, _, client, read = entry
            if slot > after and matches(read):
                taken.append((client, read))
            else:
                self.waiting.append(entry)
        return taken

    # --- watches ---

    def add_watch(self, client: ClientId, watch: Watch) -> bool:
        """Register a watch. Return False if the client is at its limit."""
        self.drop_watch(client, watch.number)
        watches = self.watches_by_client.setdefault(client, {})
        if len(watches) >= self._limits.watches_max:
            return False
        watches[watch.number] = watch
        self.watch_counts[watch.machine] += 1
        queries = self._watches_by_query.setdefault(watch.machine, {})
        queries.setdefault(watch.query, {})[client, watch.number] = watch
        self.max_watch_slot = max(self.max_watch_slot, watch.at_least)
        return True

    def has_watch(self, client: ClientId, watch: Watch) -> bool:
        """Whether this very watch is still registered."""
        return self.watches_by_client.get(client, {}).get(watch.number) is watch

    def drop_watch(self, client: ClientId, number: int) -> None:
        """Remove a watch that has completed or was canceled."""
        watches = self.watches_by_client.get(client, {})
        watch = watches.pop(number, None)
        if watch is not None:
            self._unindex_watch(client, watch)
        if not watches:
            self.watches_by_client.pop(client, None)

    def _unindex_watch(self, client: ClientId, watch: Watch) -> None:
        queries = self._watches_by_query[watch.machine]
        del queries[watch.query][client, watch.number]
        if not queries[watch.query]:
            del queries[watch.query]
        self.watch_counts[watch.machine] -= 1
        if not self.watch_counts[watch.machine]:
            del self.watch_counts[watch.machine], self._watches_by_query[watch.machine]

    def matching_watches(
        self, changed: Mapping[str, Collection[bytes]]
    ) -> list[tuple[ClientId, Watch]]:
        """Return the watches with the ``changed`` queries, and all those of other machines."""
        return [
            (client, watch)
            for machine, queries in self._watches_by_query.items()
            for query in changed.get(machine, queries)
            for (client, _), watch in queries.get(query, {}).items()
        ]

    def watches(self) -> list[tuple[ClientId, Watch]]:
        """Return every waiting watch."""
        return [
            (c, watch)
            for c, watches in self.watches_by_client.items()
            for watch in watches.values()
        ]

    def remove_client(self, client: ClientId) -> None:
        """Forget a client."""
        self.identities.pop(client, None)
        self._canceled_reads.pop(client, None)
        self.sessions.remove_client(client)
        self.subscriptions.remove_client(client)
        self.pending_sessions.remove_client(client)
        if self._read_counts.pop(client, None) is not None:
            self.waiting = [entry for entry in self.waiting if entry[2] != client]
            heapq.heapify(self.waiting)
        for watch in self.watches_by_client.pop(client, {}).values():
            self._unindex_watch(client, watch)

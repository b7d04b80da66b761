"""Per-connection state of a replica's clients: result routes, waiting reads and watches.

This state is not replicated. If it is lost, clients retry. Every table has a per-connection limit,
so that one client cannot use up the capacity of others.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Collection, Hashable, Mapping

from paxos.core.events import ClientProved
from paxos.core.ids import ClientId, Slot
from paxos.core.limits import Limits
from paxos.core.messages import Read, Watch


class Routes:
    """A map from sessions, or from session nonces, to the client that waits for their results.

    Args:
        bound: The maximum number of keys per client. The oldest is evicted first.
    """

    def __init__(self, bound: int) -> None:
        self._bound = bound
        self._owner: dict[Hashable, ClientId] = {}
        self._waits: dict[ClientId, dict[Hashable, None]] = {}  # each client's keys, oldest first

    def add(self, client: ClientId, key: Hashable) -> None:
        """Route the results for ``key`` to ``client`` from now on."""
        before = self._owner.get(key)
        if before == client:
            return
        if before is not None:
            del self._waits[before][key]
        waits = self._waits.setdefault(client, {})
        if len(waits) >= self._bound:
            oldest = next(iter(waits))
            del waits[oldest], self._owner[oldest]
        waits[key] = None
        self._owner[key] = client

    def owner(self, key: Hashable) -> ClientId | None:
        """Return the client that waits for ``key``."""
        return self._owner.get(key)

    def clients(self) -> list[ClientId]:
        """Return every client that has added a route."""
        return list(self._waits)

    def gone(self, client: ClientId) -> None:
        """Forget a client."""
        for key in self._waits.pop(client, {}):
            del self._owner[key]


class ClientRouting:
    """The connected clients of one node, by connection ID.

    ``waiting`` and ``watching`` are plain attributes because they are checked for every slot. Treat
    them as read-only.

    Attributes:
        waiting: The reads that wait for a slot to be applied.
        watching: The pending watches, by client and number.
        watched: The number of pending watches for each state machine.
        watched_from: The highest ``at_least`` of any current or past watch.
    """

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self.proved: dict[ClientId, ClientProved] = {}
        self.sessions = Routes(limits.routes_max)  # by session ID, or by (ID, name) with ACLs
        self.openings = Routes(limits.routes_max)  # by nonce
        self._reads: dict[ClientId, int] = {}  # the number that wait for a slot or a barrier
        self.waiting: list[tuple[Slot, int, ClientId, Read]] = []  # a heap, by required slot
        self._arrivals = 0
        self.watching: dict[ClientId, dict[int, Watch]] = {}
        self.watched: Counter[str] = Counter()
        self.watched_from = Slot(0)
        # The pending watches again, by state machine, query, and client and number.
        self._by_query: dict[str, dict[bytes, dict[tuple[ClientId, int], Watch]]] = {}

    def name(self, client: ClientId) -> str:
        """Return the client's authenticated name, or an empty string."""
        proved = self.proved.get(client)
        return "" if proved is None else proved.name

    def is_waiting(self, client: ClientId) -> bool:
        """Whether the client has a pending read or watch."""
        return client in self._reads or client in self.watching

    def routed(self) -> list[ClientId]:
        """Return every client that has submitted something here."""
        return list(dict.fromkeys(self.openings.clients() + self.sessions.clients()))

    # --- reads ---

    def admit_read(self, client: ClientId) -> bool:
        """Count a waiting read. Return False if the client is at its limit."""
        count = self._reads.get(client, 0)
        if count >= self._limits.reads_max:
            return False
        self._reads[client] = count + 1
        return True

    def release_read(self, client: ClientId) -> None:
        """Stop counting an admitted read that was served, refused or redirected."""
        count = self._reads.pop(client, 0)
        if count > 1:
            self._reads[client] = count - 1

    def await_slot(self, slot: Slot, client: ClientId, read: Read) -> None:
        """Queue an admitted read until ``slot`` is applied."""
        if client in self._reads:
            self._arrivals += 1
            heapq.heappush(self.waiting, (slot, self._arrivals, client, read))

    def reads_at(self, applied_through: Slot) -> list[tuple[ClientId, Read]]:
        """Remove, release and return the reads whose required slot is applied."""
        ready: list[tuple[ClientId, Read]] = []
        while self.waiting and self.waiting[0][0] <= applied_through:
            _, _, client, read = heapq.heappop(self.waiting)
            self.release_read(client)
            ready.append((client, read))
        return ready

    # --- watches ---

    def add_watch(self, client: ClientId, watch: Watch) -> bool:
        """Register a watch. Return False if the client is at its limit."""
        self.drop_watch(client, watch.number)
        watches = self.watching.setdefault(client, {})
        if len(watches) >= self._limits.watches_max:
            return False
        watches[watch.number] = watch
        self.watched[watch.machine] += 1
        queries = self._by_query.setdefault(watch.machine, {})
        queries.setdefault(watch.query, {})[client, watch.number] = watch
        self.watched_from = max(self.watched_from, watch.at_least)
        return True

    def drop_watch(self, client: ClientId, number: int) -> None:
        """Remove a watch that has completed or was canceled."""
        watches = self.watching.get(client, {})
        watch = watches.pop(number, None)
        if watch is not None:
            self._uncount(client, watch)
        if not watches:
            self.watching.pop(client, None)

    def _uncount(self, client: ClientId, watch: Watch) -> None:
        queries = self._by_query[watch.machine]
        del queries[watch.query][client, watch.number]
        if not queries[watch.query]:
            del queries[watch.query]
        self.watched[watch.machine] -= 1
        if not self.watched[watch.machine]:
            del self.watched[watch.machine], self._by_query[watch.machine]

    def watches_among(self, named: Mapping[str, Collection[bytes]]) -> list[tuple[ClientId, Watch]]:
        """Return the watches with the ``named`` queries, and all those of other state machines."""
        return [
            (client, watch)
            for machine, queries in self._by_query.items()
            for query in named.get(machine, queries)
            for (client, _), watch in queries.get(query, {}).items()
        ]

    def watches(self) -> list[tuple[ClientId, Watch]]:
        """Return every waiting watch."""
        return [(c, watch) for c, watches in self.watching.items() for watch in watches.values()]

    def gone(self, client: ClientId) -> None:
        """Forget a client."""
        self.proved.pop(client, None)
        self.sessions.gone(client)
        self.openings.gone(client)
        if self._reads.pop(client, None) is not None:
            self.waiting = [entry for entry in self.waiting if entry[2] != client]
            heapq.heapify(self.waiting)
        for watch in self.watching.pop(client, {}).values():
            self._uncount(client, watch)

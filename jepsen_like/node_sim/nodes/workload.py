"""The clients' requests, and the checks of their results."""

from __future__ import annotations

import itertools
import json
from collections import Counter
from dataclasses import dataclass
from random import Random

import trio

import paxos
from jepsen_like.checkers.linearizability import check
from jepsen_like.history import Entry, EntryType
from jepsen_like.node_sim.nodes.context import PlannedRun
from jepsen_like.node_sim.nodes.journal import KEYS, MACHINE_NAME, encode_append
from jepsen_like.node_sim.nodes.plan import LARGE_VALUE_BYTES
from jepsen_like.outcome import Violation
from jepsen_like.world.process import Process
from paxos.client.client import Client
from paxos.core.ids import Slot

TIMEOUTS_S = (0.4, 2.0, 2.0)
"""The short one ends inside a failover, and the long one lets the client retry across it."""

PAUSE_S_MAX = 0.3

_CLOCK_RESOLUTION_S = 1e-5


@dataclass(frozen=True, slots=True)
class Acknowledgment:
    """An acknowledged write. ``prefix`` begins its command, and identifies it in a log."""

    key: str
    number: int
    length: int
    slot: Slot
    prefix: bytes
    began_at_s: float
    at_s: float


class Workload:
    """The operations of all clients. Each has its own number, which an append writes.

    Attributes:
        last_write_s: When each client began its latest acknowledged write.
        acknowledged_slot: The highest slot of an acknowledged write.
        acknowledgments: The acknowledged writes, in the order of their results.
        is_running: Whether clients begin new operations.
        large_share: The share of writes with a large value.
    """

    def __init__(self, context: PlannedRun) -> None:
        self.last_write_s: dict[str, float] = {}
        self.acknowledged_slot = 0
        self.acknowledgments: list[Acknowledgment] = []
        self.is_running = True
        self.large_share = context.plan.large_share
        self.history: list[Entry] = []
        self._context = context
        self._numbers = itertools.count()
        self._reads: list[tuple[str, str, list[int]]] = []  # client, key and result

    async def run(self, process: Process, client: Client, pause_s_max: float = PAUSE_S_MAX) -> None:
        """Send requests until ``is_running`` is false, sometimes several at once."""
        rng = process.rng
        seen: Counter[str] = Counter()  # the longest list that this client knows of, by key
        while self.is_running:
            async with trio.open_nursery() as nursery:
                for _ in range(rng.choice((1, 1, 1, 1, 4))):
                    nursery.start_soon(self._operate, process, client, rng.choice(KEYS), seen)
            await trio.sleep(rng.random() * pause_s_max)

    async def _operate(
        self, process: Process, client: Client, key: str, seen: Counter[str]
    ) -> None:
        rng = process.rng
        if rng.random() < 0.6:
            length = await self.append(process, client, key)
            seen[key] = max(seen[key], length)
            if rng.random() < 0.7:  # otherwise read at once, while followers lack the write
                return
        kind = rng.choice(("linearizable", "linearizable", "session", "max_age"))
        if kind == "linearizable":
            numbers = await self.read(process, client, key)
        else:
            max_age = rng.choice((0.05, 0.5)) if kind == "max_age" else None
            numbers = await self._read_stale(process, client, key, seen[key], max_age)
        seen[key] = max(seen[key], len(numbers or ()))

    async def append(self, process: Process, client: Client, key: str) -> int:
        """Append a new number. Return the list's length, or 0 without an acknowledgment."""
        context, rng, number = self._context, process.rng, next(self._numbers)
        size = self._draw_size(rng)
        command, began_at = encode_append(key, number, rng.randbytes(size)), context.now
        self._add_entry(process, number, "invoke", "append", key, number)
        try:
            done = await client.submit(MACHINE_NAME, command, timeout=rng.choice(TIMEOUTS_S))
        except paxos.OutcomeUnknown:
            self._add_entry(process, number, "info", "append", key, number)
        except paxos.RequestRefused:
            self._add_entry(process, number, "fail", "append", key, number)
        else:
            self._add_entry(process, number, "ok", "append", key, number)
            self.acknowledgments.append(
                Acknowledgment(
                    key, number, int(done.data), done.slot, command[:32], began_at, context.now
                )
            )
            self.acknowledged_slot = max(self.acknowledged_slot, done.slot)
            self.last_write_s[process.name] = began_at
            context.hits["large write"] += size > LARGE_VALUE_BYTES // 2
            return int(done.data)
        return 0

    def _draw_size(self, rng: Random) -> int:
        is_large = rng.random() < self.large_share
        return rng.randrange(LARGE_VALUE_BYTES if is_large else 700)

    async def read(self, process: Process, client: Client, key: str) -> list[int] | None:
        """Return the result of a linearizable read, or None if it was refused."""
        number, timeout_s = next(self._numbers), process.rng.choice(TIMEOUTS_S)
        self._add_entry(process, number, "invoke", "read", key, None)
        try:
            answer = await client.read(MACHINE_NAME, key.encode(), timeout=timeout_s)
        except paxos.RequestRefused:
            self._add_entry(process, number, "fail", "read", key, None)
            return None
        numbers: list[int] = json.loads(answer.data)
        self._add_entry(process, number, "ok", "read", key, numbers)
        self._reads.append((process.name, key, numbers))
        return numbers

    async def _read_stale(
        self, process: Process, client: Client, key: str, length_min: int, max_age: float | None
    ) -> list[int] | None:
        context, query, timeout_s = self._context, key.encode(), process.rng.choice(TIMEOUTS_S)
        began_at = context.now
        try:
            if max_age is None:
                answer = await client.read(MACHINE_NAME, query, level="session", timeout=timeout_s)
            else:
                answer = await client.read(MACHINE_NAME, query, max_age=max_age, timeout=timeout_s)
        except paxos.RequestRefused:
            return None
        numbers: list[int] = json.loads(answer.data)
        kind = "session read" if max_age is None else "max_age read"
        context.record(process.name, kind, f"{key}: {len(numbers)} items, age {answer.age}")
        self._reads.append((process.name, key, numbers))
        if max_age is not None:
            reported_at = context.now - (answer.age or 0)
            due_at = max(began_at - max_age, reported_at) - _CLOCK_RESOLUTION_S
            due = (a.length for a in self.acknowledgments if a.key == key and a.at_s < due_at)
            length_min = max(length_min, max(due, default=0))
        if len(numbers) < length_min:
            text = f"has {len(numbers)} items of key {key}, but must have {length_min}"
            context.violate("fresh reads", f"a {kind} of {process.name} {text}")
        return numbers

    def _add_entry(
        self, process: Process, number: int, type_: EntryType, f: str, key: str, value: object
    ) -> None:
        error = "refused" if type_ == "fail" else None
        now_ns = round(self._context.now * 1e9)
        self.history.append(Entry(number, type_, f, key, value, now_ns, error))
        self._context.record(process.name, f"{f} {type_}", f"#{number} {key} {value}")

    # --- after the run ---

    def check_final_lists(self, lists: dict[str, list[int]]) -> None:
        """Compare every result with the lists that remain in the end.

        Raises:
            Violation: A write is lost, repeated or misplaced.
        """
        counts = Counter(itertools.chain(*lists.values()))
        problems = [f"write {number} is there {n} times" for number, n in counts.items() if n > 1]
        problems += [
            f"the acknowledged write {each.number} is not item {each.length} of key {each.key}"
            for each in self.acknowledgments
            if lists[each.key][each.length - 1 : each.length] != [each.number]
        ]
        problems += [
            f"the refused write {each.value} is there"
            for each in self.history
            if (each.type, each.f) == ("fail", "append") and counts[each.value]
        ]
        problems += [
            f"{client} has read {numbers} from key {key}"
            for client, key, numbers in self._reads
            if lists[key][: len(numbers)] != numbers
        ]
        if problems:
            raise Violation("durable writes", f"{problems[0]}; the final lists are {lists}")

    def check_history(self) -> None:
        """Check the writes and the linearizable reads.

        Raises:
            Violation: They are not linearizable.
            RuntimeError: The checker has reached no verdict.
        """
        result = check(self.history, "append")
        if result.verdict == "no":
            raise Violation("linearizable history", result.reason)
        if result.verdict != "yes":
            raise RuntimeError(f"seed {self._context.seed} has no verdict: {result.reason}")

"""The oracle: what callers were told, and what a restore may take back.

It imports nothing from the library or the shop, so it cannot share their mistakes.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import count
from typing import NamedTuple

OFFICE = "office"
"""The till that submits to the cluster. Every other till sends through its site's edge."""


class Row(NamedTuple):
    """A sale as the cluster has it."""

    invoice: int
    number: int
    cents: int
    uuid: str
    version: int
    mails: int
    timers: int


@dataclass(slots=True)
class Sale:
    """A sale as its till knows it.

    Attributes:
        number: Its ID, which rises in the order of the sales.
        till: Where it was made.
        cents: Its price. The shop rejects a negative one.
        can_be_resent: An edge has it, so it must outlive a restore.
        is_acknowledged: The call succeeded, so it precedes the till's later sales.
        was_seen: The cluster has had it.
        may_be_lost: A disaster struck before the archive was known to have it.
        is_undone: A restore took it back.
        has_stable_ids: Its UUID and task ID must be the same if it runs again.
        invoices: The invoice numbers that its till has learned. Only a resend adds a second.
        uuid: Its first UUID, or "".
    """

    number: int
    till: str
    cents: int
    can_be_resent: bool
    is_acknowledged: bool = False
    was_seen: bool = False
    may_be_lost: bool = False
    is_undone: bool = False
    has_stable_ids: bool = True
    invoices: set[int] = field(default_factory=set)
    uuid: str = ""

    @property
    def is_required(self) -> bool:
        """Whether the cluster must have it once all queues have drained."""
        is_promised = self.cents >= 0 and (self.is_acknowledged or self.was_seen)
        return is_promised and not (self.may_be_lost or self.is_undone)


class Ledger:
    """Every sale of one life. Tills may add sales from their own threads."""

    def __init__(self) -> None:
        self._sales: dict[int, Sale] = {}
        self._numbers = count(1)
        self._warned_tills: set[str] = set()

    @property
    def sales(self) -> list[Sale]:
        """The sales so far."""
        return list(self._sales.values())

    def add(self, till: str, cents: int) -> Sale:
        """Record a sale, before it is sent."""
        number = next(self._numbers)
        self._sales[number] = Sale(number, till, cents, can_be_resent=till != OFFICE)
        return self._sales[number]

    def missing(self, rows: Sequence[Row]) -> list[Sale]:
        """Return the required sales that the cluster lacks."""
        numbers = {row.number for row in rows}
        return [sale for sale in self.sales if sale.is_required and sale.number not in numbers]

    def renumbered(self, rows: Sequence[Row]) -> list[Sale]:
        """Return the sales whose invoice number differs from the one that their till knows."""
        return [
            sale
            for row in rows
            if (sale := self._sales.get(row.number)) and not sale.may_be_lost
            if sale.invoices and row.invoice not in sale.invoices
        ]

    def allow_renumbering(self, till: str) -> None:
        """Note that a till's operator has accepted changed results, until the next ``accept``."""
        self._warned_tills.add(till)

    def violations(self, rows: Sequence[Row], version: int) -> Iterator[tuple[str, int]]:
        """Yield the name and the sale's number of each violation, given the version in force."""
        seen: set[int] = set()
        last_by_till: dict[str, int] = {}
        for row in rows:
            sale = self._sales.get(row.number)
            if sale is None or sale.is_undone or sale.cents < 0:
                yield "a sale that should be absent is present", row.number
                continue
            is_late = sale.is_acknowledged and row.number < last_by_till.get(sale.till, 0)
            is_violated_by_name = {
                "a sale was applied twice": row.number in seen,
                "a sale is out of order": is_late,
                "a sale has the wrong amount": row.cents != sale.cents,
                "a task took effect twice": row.mails > 1,
                "a timer fired twice": row.timers > 1,
                "a migration did not run once": row.version != version,
                "a random ID changed": sale.has_stable_ids and sale.uuid not in ("", row.uuid),
            }
            yield from ((name, row.number) for name, is_so in is_violated_by_name.items() if is_so)
            seen.add(row.number)
            last_by_till[sale.till] = row.number
        for sale in self.renumbered(rows):
            if sale.till not in self._warned_tills:
                yield "an acknowledged result changed silently", sale.number

    def changed_task_ids(self, mails: Iterable[tuple[int, str]]) -> list[int]:
        """Return the sales whose mail was sent under several task IDs."""
        first_ids: dict[int, str] = {}
        numbers = {n for n, task_id in mails if first_ids.setdefault(n, task_id) != task_id}
        return sorted(number for number in numbers if self._sales[number].has_stable_ids)

    def accept(self, rows: Sequence[Row]) -> None:
        """Require these rows from now on, including those whose outcome was unknown."""
        self._warned_tills.clear()
        for row in rows:
            if sale := self._sales.get(row.number):
                sale.was_seen, sale.may_be_lost = True, False
                sale.invoices.add(row.invoice)
                sale.uuid = sale.uuid or row.uuid

    def rewind(self, kept: Collection[int]) -> None:
        """Note a restore to a state that had exactly the sales ``kept``."""
        for sale in self.sales:
            sale.is_undone = sale.number not in kept and not sale.can_be_resent

    def allow_loss(self, archived: Collection[int]) -> None:
        """Note a disaster, which may lose what neither the archive nor an edge has."""
        for sale in self.sales:
            if sale.number not in archived and not sale.can_be_resent:
                # A retry that is in flight may run again in the new cluster.
                sale.may_be_lost, sale.has_stable_ids = True, False

    def drop_queue(self, till: str, kept: Collection[int] = ()) -> None:
        """Note that an edge will never resend its sales so far, except those in ``kept``."""
        for sale in self.sales:
            if sale.till == till and sale.number not in kept:
                sale.can_be_resent = False


def stale_tokens(locks: Iterable[tuple[int, float, float]]) -> list[int]:
    """Return the fencing tokens that do not exceed all that were granted before their request.

    Args:
        locks: Each token, with the time of its request and a time after its grant.
    """
    steps = [(at, is_grant, token) for token, *times in locks for is_grant, at in enumerate(times)]
    stale, highest = [], 0
    for _, is_grant, token in sorted(steps):
        if is_grant:
            highest = max(highest, token)
        elif token <= highest:
            stale.append(token)
    return stale

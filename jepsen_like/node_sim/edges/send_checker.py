"""The properties of sent commands, checked against what a site's programs and operator can see.

A command counts as acknowledged once it is in the edge's log, because its reply may be on its way.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Any, Final, NoReturn

from jepsen_like.node_sim.edges.cloud import Cloud
from jepsen_like.node_sim.edges.edge import AMPLE_QUEUE_BYTES, Edge
from jepsen_like.node_sim.edges.shop import REJECTION_REASONS, SHOP, Refund, Sell
from jepsen_like.outcome import Violation
from paxos import typed
from paxos.core.state_machine import CommandFailed
from paxos.errors import OutcomeUnknown
from statemachines.common import send_format
from statemachines.common.send_format import (
    HISTORY_CONFLICTS,
    Action,
    Head,
    Hold,
    HoldCause,
    Kind,
    Outcome,
    Verdict,
    decode_response,
    encode_request,
)
from statemachines.typed.requests import marks
from statemachines.typed.requests.base import decode_request
from statemachines.typed.sending import decode_rejections

DAY_US: Final = 24 * 3600 * 10**6

FEW_RUNS: Final = 2
"""A limit on the runs in a mark that a few crashes exceed."""

_CLASSES: Final = {"Sell": Sell, "Refund": Refund}
_RANGE: Final = r" commands? (\d+)(?: to (\d+))?"


class SiteRecord:
    """What is known about a site's commands, at either copy of its directory. Sets hold IDs.

    Attributes:
        directories: The original and its copy, including one that was lost.
        shared: The commands that both have.
        accepted_at: When each command was accepted, in microseconds.
        rejected: The commands that a directory has listed as rejections.
        skipped: The commands that an operator has allowed the edge to reject.
        given_up: The commands that a hold named as lost when the operator decided about it.
    """

    def __init__(self, cloud: Cloud) -> None:
        self.cloud = cloud
        self.directories: list[DirectoryChecker] = []
        self.shared: set[int] = set()
        self.accepted_at: dict[int, int] = {}
        self.rejected: set[int] = set()
        self.skipped: set[int] = set()
        self.given_up: set[int] = set()


class DirectoryChecker:
    """Follows the log of one data directory.

    Attributes:
        is_lost: Whether its disk has died.
        mark_read_from: The ``Cloud.restores`` of the cluster whose mark the edge has last read.
    """

    def __init__(self, edge: Edge, site: SiteRecord) -> None:
        self.edge, self.is_lost = edge, False
        self._site, self._cloud = site, site.cloud
        self._commands: list[Sell] = []  # the command with number n is at index n - 1
        self._rejections: dict[int, typed.Rejection] = {}  # those that nobody has dismissed
        self._final_rejections: set[int] = set()  # the numbers that must never be applied
        self._given_up: set[int] = set()  # the numbers that its own operator has given up
        self._decision = "", ""  # the last action for a conflict, and the conflict's description
        self._settled = self._settled_max = 0
        self._first_outcomes: dict[int, Outcome] = {}  # what receipts return, by number
        self._accepted: set[int] = set()  # the numbers whose result may change in this resend
        self._revoked: set[int] = set()  # the numbers that were listed as rejections
        self._queue_id = b""
        self.mark_read_from = -1
        site.directories.append(self)
        edge.on_applied = self._on_applied

    def copy(self) -> DirectoryChecker:
        """Copy the directory to a host that is held down."""
        edge = self.edge
        copy = Edge(edge.run, f"{edge.site}-copy", edge.get_cluster, edge.queue_bytes_max, edge)
        copy.hold_down()
        other = DirectoryChecker(copy, self._site)
        other._commands, other._rejections = list(self._commands), dict(self._rejections)
        other._settled_max, other._queue_id = self._settled_max, self._queue_id
        other._given_up, other._decision = set(self._given_up), self._decision
        other._final_rejections = set(self._final_rejections)
        other._settled, other._first_outcomes = self._settled, dict(self._first_outcomes)
        other._accepted, other._revoked = set(self._accepted), set(self._revoked)
        self._site.shared = {command.id for command in self._commands}
        return other

    def _fail(self, name: str, number: int, text: str) -> NoReturn:
        command = self._commands[number - 1]
        subject = f"command {number} of {self.edge.site} (sale {command.id}, {command.behavior})"
        raise Violation(name, f"{subject} {text}")

    def _query(self, kind: Kind, *fields: object) -> bytes:
        return self.edge.machine.query(encode_request(kind, SHOP, *fields))

    def _head(self) -> Head:
        return Head(*decode_response(self._query(Kind.HEAD)))

    def _record(self, event: str) -> None:
        self.edge.run.record(self.edge.site, event)

    # --- after each command of the edge's log -----------------------------------------------------

    def _on_applied(self, command: bytes) -> None:
        if command.startswith(send_format.PREFIX):
            self._observe(send_format.decode_request(command))

    def _observe(self, request: tuple[Any, ...]) -> None:
        match request:
            case Kind.SEND, _, data:
                self._commands.append(decode_request(data, _CLASSES))
                self._site.accepted_at[self._commands[-1].id] = self.edge.run.read_wall_clock_us()
                self._queue_id = self._queue_id or self._head().queue_id
            case Kind.DISMISS, _, numbers:
                self._rejections = {n: r for n, r in self._rejections.items() if n not in numbers}
                self._check_rejections()
            case Kind.HOLD, _, (cause, why, _):
                self._check_hold(cause, why)
            case Kind.DECIDE, _, action:
                self._note_decision(action)
            case Kind.RESUME | Kind.REJOIN as kind, *_:
                if (queue_id := self._head().queue_id) != self._queue_id:
                    self._queue_id = queue_id
                    self._record(f"copy took {'a new' if kind == Kind.RESUME else 'its former'} ID")
                if kind == Kind.RESUME and self._head().hold is None:
                    self._note_resumption()
                self._check_rejections()
            case Kind.DECIDE_CHANGE, _, action:
                self._note_decision_about_change(action)
            case Kind.SETTLE, _, first, outcomes:
                self._check_results(first, outcomes)
                self._check_rejections()
            case Kind.SET_ASIDE, *_:
                self._check_rejections()

    def _check_results(self, first: int, outcomes: Sequence[Outcome]) -> None:
        """Check that the queue passes no changed result without an operator's decision."""
        exempt = self._accepted | self._revoked | self._final_rejections
        for number, outcome in enumerate(outcomes, first):
            if number <= self._settled or number in exempt:
                continue
            told = self._first_outcomes.setdefault(number, outcome)
            if outcome != told and (told[0] == Verdict.APPLIED or outcome[0] == Verdict.REJECTED):
                self._fail("faithful resend", number, f"silently went from {told} to {outcome}")

    def _note_decision_about_change(self, action: str) -> None:
        self._record(f"operator decided: {action} if changed")
        number = self._settled + 1
        later = {each.id: n for n, each in enumerate(self._commands[number:], number + 1)}
        applied = later.keys() & set(self._cloud.sales)
        if applied - self._site.shared:  # the other copy may upload the shared ones
            self._fail("faithful resend", number, f"is held, but sales {sorted(applied)} have run")
        self._accepted.add(number)
        if action == Action.ACCEPT_ALL:
            self._accepted.update(range(number, self._settled_max + 1))
        elif action == Action.SKIP:
            self._site.skipped.update(later)
            self._final_rejections.update(later.values())

    def _check_hold(self, cause: str, why: str) -> None:
        self.edge.run.record(self.edge.site, f"queue held: {cause}", why)
        is_copied = len(self._site.directories) > 1
        # An edge that has forgotten the runs of a very old mark takes the restore for a copy.
        has_cause = self._cloud.restores or (cause == HoldCause.COPIED and is_copied)
        if cause in (*HISTORY_CONFLICTS, HoldCause.CHANGED) and not has_cause:
            raise Violation("justified hold", f"{self.edge.site} reports: {why}")
        for number in _named_numbers("no longer has", why):
            self._record("lost command was no longer kept")
            if not self._may_have_expired(number):
                self._fail("no silent loss", number, "was not kept for a day")

    def _may_have_expired(self, number: int) -> bool:
        age_us = (
            self.edge.run.read_wall_clock_us()
            - self._site.accepted_at[self._commands[number - 1].id]
        )
        return age_us >= DAY_US or self.edge.queue_bytes_max < AMPLE_QUEUE_BYTES

    def _note_decision(self, action: str) -> None:
        head = self._head()
        assert head.hold is not None
        hold = Hold(*head.hold)
        if hold.cause in HISTORY_CONFLICTS:
            self._record(f"operator decided: {action} if {hold.cause}")
            self._decision = action, hold.why
        else:
            self._record("operator decided: skip if held")
            self._site.skipped |= {
                each.id for each in self._commands if hold.name in ("", type(each).__name__)
            }

    def _note_resumption(self) -> None:
        """Give up only what the operator was shown, even if the conflict has changed since."""
        (action, why), self._decision = self._decision, ("", "")
        numbers = _named_numbers("has lost" if action == Action.SKIP else "no longer has", why)
        self._given_up.update(numbers)
        if action:
            self._accepted.clear()
        self._final_rejections.update(numbers if action == Action.SKIP else ())
        named = (*numbers, *_named_numbers("may lack", why))
        self._site.given_up |= {self._commands[number - 1].id for number in named}

    def _list_rejections(self) -> Iterator[typed.Rejection]:
        after = 0
        while page := decode_rejections(self._query(Kind.REJECTIONS, after)):
            yield from page
            after = page[-1].number

    def _check_rejections(self) -> None:
        listed = {each.number: each for each in self._list_rejections()}
        for number in sorted(self._rejections.keys() - listed.keys()):
            self._fail("no silent loss", number, "left the rejections, but was not dismissed")
        for number, rejection in listed.items():
            if rejection != self._rejections.get(number):
                self._check_new_rejection(number, rejection)
        self._rejections = listed
        self._revoked.update(listed)
        self._settled = self._head().settled
        self._settled_max = max(self._settled_max, self._settled)

    def _check_new_rejection(self, number: int, rejection: typed.Rejection) -> None:
        command = self._commands[number - 1]
        if rejection.command(Sell, Refund) != command:
            self._fail("no silent loss", number, "is listed with another command's fields")
        if rejection.is_certain:
            self._check_reason("justified rejection", number, rejection.reason)
            # A skip is final in a resend too. Only the other copy may still apply the command.
            if number > self._settled_max or rejection.reason.startswith("skipped by an operator"):
                self._final_rejections.add(number)
        elif not self._may_be_uncertain(number):
            self._fail("justified rejection", number, f"is listed as uncertain: {rejection.reason}")
        self._site.rejected.add(command.id)
        self._record("rejection listed" if rejection.is_certain else "uncertain outcome listed")

    def _may_be_uncertain(self, number: int) -> bool:
        # A mark that has forgotten the runs of both copies cannot show where they part.
        may_forget = len(self._site.directories) > 1 and marks.RUNS_MAX <= FEW_RUNS
        return may_forget or self._commands[number - 1].id in self._site.shared

    def _check_reason(self, name: str, number: int, reason: str) -> None:
        """Check that only the command's own code, or an operator, has rejected it."""
        command = self._commands[number - 1]
        if reason.startswith("skipped by an operator"):
            is_justified = command.id in self._site.skipped
        elif reason.startswith("the cluster was restored"):
            is_justified = command.id in self._site.given_up | self._site.rejected
        else:
            expected = REJECTION_REASONS.get(command.behavior)
            is_justified = expected is not None and expected.format(command.id) in reason
        if not is_justified:
            self._fail(name, number, f"was rejected: {reason}")

    # --- receipts ---------------------------------------------------------------------------------

    async def check_receipt(self, receipt: typed.Receipt[str], command: Sell) -> None:
        """Wait for a receipt's outcome, and compare it with what any of the clusters has done."""
        number, result = receipt.number, None
        if self._commands[number - 1] != command:
            self._fail("correct receipt", number, f"has the receipt of sale {command.id}")
        try:
            result = await receipt.result()
        except typed.ResultNotKept:
            self._record("result not kept")
        except OutcomeUnknown as error:
            if not self._may_be_uncertain(number) and not self._may_have_expired(number):
                self._fail("correct receipt", number, f"has no outcome: {error}")
            return
        except CommandFailed as failure:
            self._check_reason("correct receipt", number, str(failure))
            if command.id not in self._site.rejected | self._site.given_up:
                self._fail("no silent loss", number, "was rejected, but never listed")
            return
        results = [command.result_at(slot) for slot in sorted(self._cloud.slots_of(command.id))]
        if not results or result not in (None, *results):
            self._fail("correct receipt", number, f"reports {result!r}; the cluster gave {results}")
        self._record("receipt checked")

    # --- the cluster's state ----------------------------------------------------------------------

    def check_applied(self) -> None:
        """Check that the cluster has applied this directory's commands at most once, in order."""
        numbers_by_id = {each.id: number for number, each in enumerate(self._commands, 1)}
        sales = self._cloud.sales
        applied = [numbers_by_id[each] for each in sales if each in numbers_by_id]
        for number, count in Counter(applied).items():
            if count > 1:
                self._fail("exactly-once send", number, f"was applied {count} times")
            # After a restore, the other copy knows nothing of a rejection or a skip.
            is_shared = self._commands[number - 1].id in self._site.shared
            if number in self._final_rejections and not is_shared:
                self._fail("exactly-once send", number, "was applied, although rejected or skipped")
        # The other copy may still send these, after later ones of this directory.
        abandoned = self._given_up | self._final_rejections
        ordered = [number for number in applied if number not in abandoned]
        for earlier, later in pairwise(ordered):
            if later < earlier:
                self._fail("send order", later, f"was applied after command {earlier}")

    def check_nothing_lost(self) -> None:
        """Check that each command is applied, was listed as a rejection, or was named as lost."""
        if self._commands:
            self._check_rejections()
        site = self._site
        known = {*self._cloud.sales, *site.rejected, *site.given_up}
        for number, command in enumerate(self._commands, 1):
            if command.id not in known:
                self._fail("no silent loss", number, "is not applied, and nobody was told")

    def queue_status(self) -> send_format.QueueStatus:
        """Return the summary of the shop's queue."""
        rows = send_format.decode_status(self.edge.machine.query(encode_request(Kind.STATUS)))
        return rows[0] if rows else send_format.QueueStatus(SHOP, 0, 0, None, 0, None)

    def has_new_id(self) -> bool:
        """Return whether the queue was found to be a copy, and now has a mark of its own."""
        return bool(self._commands and self._head().former_id)

    def has_drained(self) -> bool:
        """Return whether the queue is empty, and has been compared with the current cluster."""
        status = self.queue_status()
        has_uploaded = bool(self._commands and self._head().digest)
        is_current = not has_uploaded or self.mark_read_from == self._cloud.restores
        return is_current and not (status.pending or status.pending_bytes or status.hold)


def _named_numbers(phrase: str, why: str) -> range:
    """Return the numbers that follow a phrase in the description of a hold."""
    match = re.search(phrase + _RANGE, why)
    return range(int(match[1]), int(match[2] or match[1]) + 1) if match else range(0)

"""Invariants 2, 7, 10 and 14: votes are durable before they are sent, and never retracted.

Promised and issued ballots never decrease, even across restarts. A promise reports every accepted
value in its range. A node also never forgets the peer log positions that it recorded, because
rollback detection depends on them.
"""

from __future__ import annotations

from jepsen_like.sim.invariants.facts import ObservedNodeState
from jepsen_like.sim.invariants.violation import require
from paxos.core.consensus.agreement import Agreement
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.records import (
    AcceptedRecord,
    IssuedRecord,
    PeerLogRecord,
    PromisedRecord,
    Record,
)
from paxos.core.messages import Accepted, Prepare, Promise
from paxos.core.replica import Replica

# --- staged records and in-memory state ---


def check_accept(facts: ObservedNodeState, record: AcceptedRecord) -> None:
    """Check that a staged acceptance is not below the node's promise."""
    ballot = record.ballot
    if ballot is not facts.promised:
        text = "{} accepts at ballot {}, below its promised ballot {}"
        require(ballot >= facts.promised, 2, text, facts.voter, ballot, facts.promised)
        facts.promised = ballot


def check_promise(facts: ObservedNodeState, record: PromisedRecord, _: Replica | Agreement) -> None:
    """Check that a staged promise is not below the previous one."""
    ballot = record.ballot
    text = "{} promises ballot {}, below its promised ballot {}"
    require(ballot >= facts.promised, 2, text, facts.voter, ballot, facts.promised)
    facts.promised = ballot


def check_issued_ballot(
    facts: ObservedNodeState, record: IssuedRecord, _: Replica | Agreement
) -> None:
    """Check that a new ballot is above all that the node has issued or durably promised."""
    highest_ballot = max(facts.issued, facts.durable_promised)
    text = "{} issues ballot {}, at or below ballot {}, which it already issued or promised"
    require(record.ballot > highest_ballot, 2, text, facts.voter, record.ballot, highest_ballot)


def check_recovered(facts: ObservedNodeState, replica: Replica | Agreement) -> None:
    """Check that a node recovered its highest promised and issued ballots."""
    text = "{} recovered promised ballot {}, but had durably promised ballot {}"
    found, promised = replica.acceptor.promised, facts.durable_promised
    require(found >= promised, 2, text, facts.voter, found, promised)
    text = "{} recovered {} as the last ballot it issued but had durably issued {}"
    found, issued = replica.proposer.issued, facts.issued
    require(found >= issued, 2, text, facts.voter, found, issued)
    facts.promised = promised


def check_in_memory_promise(facts: ObservedNodeState, found: Ballot) -> None:
    """Check that the acceptor's promise equals the highest staged ballot."""
    text = "{} has promised ballot {} in memory, but wrote ballot {} to its log"
    require(found == facts.promised, 2, text, facts.voter, found, facts.promised)


# --- durability of sent votes ---


def check_durable_order(facts: ObservedNodeState, record: Record) -> None:
    """Check that records become durable in the order in which they were staged."""
    if not facts.staged_records:
        require(False, 7, "{} has a durable record that it never staged: {}", facts.voter, record)
    first = facts.staged_records.popleft()
    if first is not record:
        text = "on {}, record {} became durable before record {}, which was staged earlier"
        require(first == record, 7, text, facts.voter, record, first)


def on_accepted_sent(facts: ObservedNodeState, message: Accepted, _: Replica | Agreement) -> None:
    """Check that a sent Accepted is backed by a durable record."""
    if facts.sync_failed or facts.must_not_vote:
        raise_forbidden_vote(facts, message)
    if (message.ballot, message.slot) not in facts.durable_votes:
        raise_not_durable(facts, message)


def on_prepare_sent(facts: ObservedNodeState, message: Prepare) -> None:
    """Check that a sent Prepare's ballot is durably recorded as issued."""
    if facts.sync_failed or facts.must_not_vote:
        raise_forbidden_vote(facts, message)
    if message.ballot not in facts.durable_ballots:
        raise_not_durable(facts, message)


def on_promise_sent(facts: ObservedNodeState, promise: Promise, _: Replica | Agreement) -> None:
    """Check that a sent Promise is durable and omits no accepted value."""
    if facts.sync_failed or facts.must_not_vote:
        raise_forbidden_vote(facts, promise)
    if promise.ballot > facts.durable_promised:
        raise_not_durable(facts, promise)
    through = facts.highest_accepted_slot if promise.through is None else promise.through
    above = max(promise.above, promise.compacted_through)
    if above >= through:
        return
    reported = {report.slot: report for report in promise.reports}
    for slot in facts.corrupt_slots:
        if above < slot <= through and slot not in reported:
            text = "{} promises ballot {}, but omits slot {}, whose value was lost to corruption"
            is_reported = any(first <= slot <= last for first, last in promise.unknown)
            require(is_reported, 10, text, facts.voter, promise.ballot, slot)
    for slot in range(above + 1, through + 1):
        ballot, value = facts.accepted.get(slot, (promise.ballot, None))
        if ballot >= promise.ballot or value is None:
            continue  # accepted after the promise, or empty
        report = reported.get(slot)
        if report is None and any(a <= slot <= b for a, b in promise.unknown):
            continue  # reported as unknown
        text = "{} promises ballot {}, but omits slot {}, where it accepted {} at ballot {}"
        require(report is not None, 10, text, facts.voter, promise.ballot, slot, value, ballot)
        if report is not None and report.ballot is not None:
            text = "{} promises ballot {} and reports slot {} as {}, but accepted {} at ballot {}"
            same = report.ballot == ballot and report.value == value
            require(same, 10, text, facts.voter, promise.ballot, slot, report, value, ballot)


def raise_not_durable(facts: ObservedNodeState, message: object) -> None:
    """Raise a violation for a vote sent before it was durable."""
    require(False, 7, "{} sends {} before its record is durable", facts.voter, message)


def raise_forbidden_vote(facts: ObservedNodeState, message: object) -> None:
    """Raise a violation for a vote sent after a failed fsync or a possibly lost promise."""
    reason = "a failed fsync" if facts.sync_failed else "corruption that may hide a promise"
    require(False, 14, "{} sends {} after {}", facts.voter, message, reason)


# --- peer log positions ---


def on_peer_log_durable(facts: ObservedNodeState, record: PeerLogRecord) -> None:
    """Record that a node has durably stored a peer's log position."""
    facts.peer_log_positions[record.peer] = record.end


def check_peer_log_positions(facts: ObservedNodeState, replica: Replica) -> None:
    """Check that a node recovered the log positions of all current members."""
    members = () if facts.last_configuration is None else facts.last_configuration.everyone
    text = "{} had durably recorded that the log of {} reached {}, but did not recover that record"
    for peer, end in facts.peer_log_positions.items():
        known = replica.peer_logs.position(peer).batch >= end.batch
        require(known or peer not in members, 2, text, facts.voter, peer, end)

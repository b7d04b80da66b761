"""The observer of the confirmation of results, and the meaning of its specification's symbols."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Set

from jepsen_like.traces.confirmation_spec import Specification
from jepsen_like.traces.log import LogObserver, Process
from jepsen_like.traces.witnesses import first_allowed
from paxos.core.consensus.value import Value
from paxos.core.effects import Effect, Reply, SaveSnapshot
from paxos.core.events import Event, Received, Submitted
from paxos.core.ids import RequestNumber, SessionId, Slot, Voter
from paxos.core.messages import NO_DIGEST, Computed, Results, StateDigest, Status, Submit
from paxos.core.replica import Replica
from paxos.core.serving.confirmation.votes import VoteRecord


class ResultsModel:
    """What the symbols of ``spec/confirmation.ivy`` mean. A history is a slot and its digest.

    Attributes:
        history: The parent of each history that some node has computed.
        before_built_in: The histories whose next slot is known to run no user's code.
    """

    first = 0
    empty = NO_DIGEST

    def __init__(self, log: LogObserver) -> None:
        self._log = log
        self.node = log.model.node
        self.history: dict[StateDigest, StateDigest] = {NO_DIGEST: NO_DIGEST}
        self.before_built_in: set[StateDigest] = set()

    def add_histories(self, replica: Replica) -> None:
        """Add what a replica has computed."""
        digest_at = replica.confirmation.votes.own_digest
        history = digest_at(replica.executor.applied_through)
        while history not in self.history:
            parent = self.history[history] = digest_at(history.slot - 1)
            history = parent

    def parent(self, history: StateDigest) -> StateDigest:
        """Return a history without its last slot, or the empty one if no node has computed it."""
        return self.history.get(history, NO_DIGEST)

    def child(self, parent: StateDigest, history: StateDigest) -> bool:
        """See the specification."""
        return history.slot == parent.slot + 1 and self.history.get(history) == parent

    def prefix(self, part: StateDigest, history: StateDigest) -> bool:
        """See the specification."""
        while history.slot > part.slot > 0:
            history = self.parent(history)
        return part in (history, NO_DIGEST)

    def built_in(self, history: StateDigest) -> bool:
        """See the specification."""
        return history in self.before_built_in

    def member(self, node: Voter, nodes: Set[Voter]) -> bool:
        """See the specification."""
        return node in nodes

    def majority(self, nodes: Set[Voter], history: StateDigest) -> bool:
        """See the specification."""
        voters = self._log.model.quorums[self._log.configuration_of(history.slot + 1)].voters
        return 2 * len(voters & nodes) > len(voters)

    def write_quorum(self, nodes: Set[Voter], configuration: int | None) -> bool:
        """A node that does not lead has no configuration for the fallback."""
        return configuration is not None and self._log.model.phase2(nodes, configuration)


class ResultsObserver:
    """Takes the actions of ``spec/confirmation.ivy``."""

    def __init__(self, log: LogObserver) -> None:
        self._log = log
        self._model = ResultsModel(log)
        self._spec = Specification(self._model)
        self._epochs = [self._model.first]
        self._records: dict[Voter, tuple[Slot, StateDigest]] = {}  # each node's epoch and vote
        self._new_records: list[VoteRecord] = []  # of the current step
        self._through: dict[Voter, Slot] = {}
        # The votes that each process has received, by epoch and sender.
        self._votes: dict[Voter, dict[tuple[Slot, Voter], set[StateDigest]]] = {}
        self._may_skip_votes: set[Voter] = set()  # since their start, at some time
        self._user_commands: set[tuple[SessionId, RequestNumber]] = set()

    def on_start(self, process: Process) -> None:
        """Observe a replica that has just recovered."""
        me = process.me
        if me not in self._records:  # this node was not in the sort at the beginning
            self._records[me] = first = (self._model.first, self._model.empty)
            self._spec.record.change((), [(me, *first)])
        self._through[me], self._votes[me] = 0, defaultdict(set)
        self._may_skip_votes.discard(me)
        self.on_step(process, None, ())

    def on_record(self, record: VoteRecord) -> None:
        """Note a record that the replica of the current step has saved."""
        self._new_records.append(record)

    def on_step(self, process: Process, event: Event | None, effects: Iterable[Effect]) -> None:
        """Observe a step."""
        me, replica = process.me, process.replica
        self._model.add_histories(replica)
        if not _always_confirms(replica):
            self._may_skip_votes.add(me)
        if type(event) is Received and type(event.message) is Computed:
            self._votes[me][event.message.epoch, event.sender].add(event.message.vote)
        elif type(event) is Submitted and replica.executor.user_machines:
            self._note_user_commands(replica, event)
        while self._new_records:
            self._follow_record(process, self._new_records.pop(0))
        if (through := replica.confirmation.votes.through) != self._through[me]:
            self._through[me] = through
            self._release(process, through)
        for effect in effects:
            if type(effect) is SaveSnapshot:
                self._save_snapshot(process, effect.snapshot.head.through)
            elif type(effect) is Reply and type(effect.message) is Results:
                self._send_results(process, effect.message)

    # --- voting and counting ---

    def _follow_record(self, process: Process, record: VoteRecord) -> None:
        me, (epoch, last) = process.me, self._records[process.me]
        if record.epoch not in self._epochs:
            # The first node in an epoch has it from the log, unless that has a later one already.
            chosen_at, kept = process.replica.executor.policy.kept_results
            self._spec.choose(record.epoch, kept if chosen_at == record.epoch else record.confirmed)
            self._epochs = sorted([*self._epochs, record.epoch], reverse=True)
        if record.epoch != epoch:
            self._spec.enter_epoch(me, epoch, last, record.epoch, record.vote)
            epoch, last = record.epoch, record.vote
        for history in self._unconfirmed_part(epoch, record.confirmed):
            self._count(process, epoch, history, last)
        if record.vote != last:
            self._vote(me, epoch, last, record.vote)
        self._records[me] = (epoch, record.vote)

    def _unconfirmed_part(self, epoch: Slot, history: StateDigest) -> list[StateDigest]:
        """Return the prefixes of a history that are not confirmed, the shortest first."""
        part = []
        while (epoch, history) not in self._spec.confirmed:
            part.append(history)
            history = self._model.parent(history)
        return part[::-1]

    def _count(self, process: Process, epoch: Slot, history: StateDigest, own: StateDigest) -> None:
        model, replica = self._model, process.replica
        supporters = {process.me} if model.prefix(history, own) else set()
        for (each_epoch, sender), votes in self._votes[process.me].items():
            if each_epoch == epoch:
                votes -= {each for each in votes if (epoch, each) in self._spec.confirmed}
                if any(model.prefix(history, each) for each in votes):
                    supporters.add(sender)
        fallback = None
        if replica.proposer.can_confirm_reads:
            fallback = self._log.configuration_of(replica.executor.applied_through + 1)
        self._spec.count(epoch, model.parent(history), history, supporters, fallback)

    def _vote(self, me: Voter, epoch: Slot, last: StateDigest, vote: StateDigest) -> None:
        """A node may adopt a confirmed history, and then extend it, between two records."""
        model, steps = self._model, self._unconfirmed_part(epoch, vote)
        confirmed = model.parent(steps[0]) if steps else vote
        if steps and model.prefix(confirmed, last):
            steps = [each for each in steps if each.slot > last.slot] or steps
        else:
            self._spec.adopt(me, epoch, last, confirmed)
        for history in steps:
            self._spec.endorse(me, epoch, model.parent(history), history)

    # --- releasing ---

    def _release(self, process: Process, slot: Slot) -> None:
        """A node that lags, or has restored an old snapshot, may rely on an earlier epoch."""
        history = process.replica.confirmation.votes.own_digest(slot)
        first_allowed(lambda epoch: self._spec.release(epoch, history), self._epochs)

    def _must_wait(self, process: Process, slot: Slot) -> bool:
        """Whether the manual promises that the results of a slot leave only once confirmed.

        A new setting takes effect at a heartbeat, so only the replica knows from which slot.
        """
        replica = process.replica
        return process.me not in self._may_skip_votes or (
            _always_confirms(replica) and slot > replica.confirmation.unchecked_through
        )

    def _save_snapshot(self, process: Process, slot: Slot) -> None:
        votes = process.replica.confirmation.votes
        if slot <= votes.through:
            self._release(process, slot)
        elif self._must_wait(process, slot):
            for history in self._unconfirmed_part(votes.epoch, votes.own_digest(slot)):
                parent = self._model.parent(history)
                if history.slot > process.replica.executor.user_slot:
                    self._model.before_built_in.add(parent)
                    self._spec.count(votes.epoch, parent, history, set(), None)
            self._release(process, slot)
        else:
            self._spec.save_unconfirmed(votes.epoch, votes.own_digest(slot))

    def _note_user_commands(self, replica: Replica, event: Submitted) -> None:
        for submission in event.submissions:
            for each in replica.executor.submissions_in(Value(None, submission.payload)):
                if isinstance(each, Submit) and each.machine in replica.executor.user_machines:
                    numbers = range(each.first, each.first + len(each.commands))
                    self._user_commands.update((each.session, number) for number in numbers)

    def _send_results(self, process: Process, m: Results) -> None:
        for result in m.results:
            is_computed = (m.session, result.request) in self._user_commands and (
                result.status in (Status.DONE, Status.FAILED)
            )
            if is_computed and self._must_wait(process, result.slot):
                self._release(process, result.slot)


def _always_confirms(replica: Replica) -> bool:
    return replica.confirmation.is_enabled and replica.executor.policy.always_confirms

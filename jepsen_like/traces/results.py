"""The observer of the confirmation of results, and the meaning of its specification's symbols."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Set

from jepsen_like.traces.confirmation_spec import Specification
from jepsen_like.traces.log import LogObserver, Process
from jepsen_like.traces.obligations import Obligations, UserCode
from jepsen_like.traces.witnesses import first_allowed
from paxos.core.config import FEATURE_CONFIRMATION
from paxos.core.effects import Effect, Reply, SaveSnapshot
from paxos.core.events import Event, ReadsRequested, Received, WatchRequested
from paxos.core.ids import ClientId, Slot, Voter
from paxos.core.messages import NO_DIGEST, Computed, Level, ReadAnswer, Results, StateDigest, Status
from paxos.core.replica import Replica
from paxos.core.serving.confirmation.votes import VoteRecord

_COMPUTED = (Status.DONE, Status.FAILED)


class ResultsModel:
    """What the symbols of ``spec/confirmation.ivy`` mean. A history is a slot and its digest.

    Attributes:
        history: The parent of each history that some node has computed.
        code: The users' code of the process whose step is being observed.
    """

    first = 0
    empty = NO_DIGEST
    slot = (0,)  # only the default of a node's slots; no action enumerates the sort
    fingerprint = ("",)

    def __init__(self, log: LogObserver, obligations: Obligations) -> None:
        self._log = log
        self._obligations = obligations
        self.node = log.model.node
        self.history: dict[StateDigest, StateDigest] = {NO_DIGEST: NO_DIGEST}
        self.code = UserCode()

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

    def length(self, history: StateDigest) -> Slot:
        """See the specification."""
        return history.slot

    def built_in(self, history: StateDigest) -> bool:
        """See the specification."""
        return not self._obligations.runs_user_code(self.code, history.slot + 1)

    def allows_fallback(self, history: StateDigest) -> bool:
        """See the specification."""
        model, configuration = self._log.model, self._log.configuration_of(history.slot + 1)
        is_old = model.configurations[configuration].feature < FEATURE_CONFIRMATION
        return is_old or model.has_small_write_quorum(configuration)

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
    """Takes the actions of ``spec/confirmation.ivy``.

    Attributes:
        next_code: The users' code of the process that starts next.
    """

    def __init__(self, log: LogObserver) -> None:
        self._log = log
        self.next_code = UserCode()
        self._obligations = Obligations(log)
        self._model = ResultsModel(log, self._obligations)
        self._spec = Specification(self._model)
        self._epochs = [self._model.first]
        self._records: dict[Voter, tuple[Slot, StateDigest]] = {}  # each node's epoch and vote
        self._writes: list[VoteRecord | str] = []  # the current step's records and fingerprints
        self._through: dict[Voter, Slot] = {}
        # The votes that each process has received, by epoch and sender.
        self._votes: dict[Voter, dict[tuple[Slot, Voter], set[StateDigest]]] = {}
        self._codes: dict[Voter, UserCode] = {}
        # Whether each read or watch of a process is of a user's machine, and not local.
        self._is_gated: dict[Voter, dict[tuple[ClientId, int], bool]] = {}

    def on_start(self, process: Process) -> None:
        """Observe a replica that has just recovered."""
        me = process.me
        if me not in self._records:  # this node was not in the sort at the beginning
            self._records[me] = first = (self._model.first, self._model.empty)
            self._spec.record.change((), [(me, *first)])
            self._spec.stored.change((), [(me, self._model.empty)])
        self._through[me], self._votes[me] = 0, defaultdict(set)
        self._codes[me], self._is_gated[me] = self.next_code, {}
        self.on_step(process, None, ())

    def on_write(self, written: VoteRecord | str) -> None:
        """Note a record or a fingerprint that the replica of the current step has saved."""
        self._writes.append(written)

    def on_power_lost(self, me: Voter, record: VoteRecord) -> None:
        """Observe a power failure, which leaves ``record`` in a node's vote file."""
        if me in self._records:
            epoch, last = self._records[me]
            self._spec.lose_power(me, epoch, last, record.vote)
            self._records[me] = (epoch, record.vote)

    def on_step(self, process: Process, event: Event | None, effects: Iterable[Effect]) -> None:
        """Observe a step."""
        me, replica = process.me, process.replica
        self._model.add_histories(replica)
        code = self._model.code = self._codes[me]
        if type(event) is Received and type(event.message) is Computed:
            self._votes[me][event.message.epoch, event.sender].add(event.message.vote)
        elif type(event) is ReadsRequested:
            for client, read in event.reads:
                is_gated = read.machine in code.machines and read.level is not Level.LOCAL
                self._is_gated[me][client, read.number] = is_gated
        elif type(event) is WatchRequested:
            is_gated = event.watch.machine in code.machines
            self._is_gated[me][event.client, event.watch.number] = is_gated
        while self._writes:
            if isinstance(written := self._writes.pop(0), str):
                self._spec.change_code(me, *self._records[me], written)
            else:
                self._follow_record(process, written)
        if (through := replica.confirmation.votes.through) != self._through[me]:
            self._through[me] = through
            self._release(process, through)
        for effect in effects:
            if type(effect) is SaveSnapshot:
                self._save_snapshot(process, effect.snapshot.head.through)
            elif type(effect) is Reply and type(effect.message) is Results:
                self._send_results(process, effect.message)
            elif type(effect) is Reply and isinstance(effect.message, ReadAnswer):
                self._answer_read(process, effect.client, effect.message)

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
        if steps and vote.slot > self._spec.logged.get((me,), 0):  # the least that the vote needs
            self._spec.sync_log(me, vote.slot)
        code = self._spec.voted_code.get((me,), "")
        for history in steps:
            self._spec.endorse(me, epoch, model.parent(history), history, code)

    # --- releasing ---

    def _release(self, process: Process, slot: Slot) -> None:
        """A node that lags, or has restored an old snapshot, may rely on an earlier epoch."""
        history = process.replica.confirmation.votes.own_digest(slot)
        first_allowed(lambda epoch: self._spec.release(epoch, history), self._epochs)

    def _save_snapshot(self, process: Process, slot: Slot) -> None:
        model, votes = self._model, process.replica.confirmation.votes
        if slot > votes.through:  # otherwise an earlier epoch may have confirmed it
            for history in self._unconfirmed_part(votes.epoch, votes.own_digest(slot)):
                parent = model.parent(history)
                if not self._obligations.must_wait(history.slot, process.through):
                    self._spec.save_unconfirmed(votes.epoch, parent, history, set())
                elif model.built_in(parent):
                    self._spec.count(votes.epoch, parent, history, set(), None)
                else:
                    break
        self._release(process, slot)

    def _send_results(self, process: Process, m: Results) -> None:
        for number, status, slot, _ in m.results:
            if status in _COMPUTED and self._obligations.is_user_command(
                self._model.code, slot, m.session, number
            ):
                self._send(process, slot)

    def _answer_read(self, process: Process, client: ClientId, m: ReadAnswer) -> None:
        if m.status in _COMPUTED and self._is_gated[process.me].get((client, m.number)):
            self._send(process, self._obligations.last_user_slot(self._model.code, m.slot))

    def _send(self, process: Process, slot: Slot) -> None:
        if self._obligations.must_wait(slot, process.through):
            self._release(process, slot)

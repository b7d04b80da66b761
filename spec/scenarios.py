"""Short executions of the specifications.

Contradictory axioms, or an action that can never run, would make any theorem true. So for each
specification, one execution on a concrete model uses every action, and reaches a useful state.

A failed proof shows only that our invariant needs a rule. For some rules, an execution here shows
that a theorem does: the specification refuses it, and without the rule it violates that theorem.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from spec.models import Ballot, LogModel, ResultsModel

NONE, A, B, C = LogModel.ballot  # of no node, and of the nodes 1, 2 and 4
R = 0  # the read


class Run:
    """An execution. Its attributes are the actions of ``specification``."""

    def __init__(self, specification: Any, after_step: Callable[[Any], None]) -> None:
        self.spec, self.used_actions = specification, set[str]()
        self._after_step = after_step

    def __getattr__(self, name: str) -> Callable[..., None]:
        def step(*arguments: object) -> None:
            getattr(self.spec, name)(*arguments)
            self.used_actions.add(name)
            self._after_step(self.spec)

        return step


class LogRun(Run):
    """An execution of ``multipaxos.ivy``, with shortcuts that fill in the obvious arguments."""

    def __init__(self, make: Callable[[Any], Any], after_step: Callable[[Any], None]) -> None:
        super().__init__(make(LogModel()), after_step)
        for node in LogModel.node:
            self.start(node)

    def prefix(self, node: int) -> int:
        return int(next(d for n, d in self.spec.through if n == node))

    def believed(self, node: int, slot: int) -> str:
        """Return a slot's configuration, or the latest one if the node cannot know it."""
        return str(max((s, c) for n, s, c in self.spec.knows if n == node and s <= slot)[1])

    def promisers(self, ballot: Ballot) -> set[int]:
        return {n for n, b in self.spec.promised if b == ballot}

    def elect(self, ballot: Ballot, voters: set[int]) -> None:
        self.campaign(ballot[1], ballot)
        for node in voters:
            self.promise(node, ballot)

    def offer(self, b: Ballot, s: int, v: str, voters: set[int], prior: Ballot = NONE) -> None:
        self.propose(b[1], b, s, v, self.believed(b[1], s), self.promisers(b), prior)
        for node in voters:
            self.vote(node, b, s, v)

    def count(self, n: int, b: Ballot, s: int, v: str, voters: set[int]) -> None:
        self.count_votes(n, b, s, v, self.believed(n, s), voters)

    def extend(self, n: int, s: int, v: str) -> None:
        latest = self.believed(n, s + 1)
        self.advance(n, s - 1, s, v, s + 1, latest, s + 2, "new" if v == "change" else latest)

    def apply(self, n: int, b: Ballot, s: int, v: str, voters: set[int]) -> None:
        self.count(n, b, s, v, voters)
        self.extend(n, s, v)

    def write(self, b: Ballot, s: int, v: str, voters: set[int], prior: Ballot = NONE) -> None:
        self.offer(b, s, v, voters, prior)
        self.apply(b[1], b, s, v, voters)

    def fetch(self, n: int, s: int, v: str) -> None:
        self.catch_up(n, s, v)
        self.extend(n, s, v)

    def begin(self, b: Ballot, w: int) -> None:
        d = self.prefix(b[1])
        self.begin_round(b[1], b, R, d, w, self.promisers(b), d + 1, w + 1)

    def end(self, b: Ballot, d: int, w: int, voters: set[int]) -> None:
        self.end_round(b[1], b, R, d, w, voters, self.prefix(b[1]), d + 1, w + 1)

    def shortcut(self, b: Ballot, w: int, follower: int) -> None:
        """A read arrives at a follower, whose request confirms the leader."""
        self.read_arrives(R)
        self.confirm(follower, b, R)
        self.begin(b, w)
        self.end(b, self.prefix(b[1]), w, {b[1], follower})

    def answer(self, n: int, w: int) -> None:
        self.serve(n, R, self.prefix(n), w, self.prefix(n))


class ResultsRun(Run):
    """An execution of ``confirmation.ivy``."""

    def __init__(self, make: Callable[[Any], Any], after_step: Callable[[Any], None]) -> None:
        super().__init__(make(ResultsModel()), after_step)

    def vote(self, node: int, epoch: int, history: str, code: str = "old") -> None:
        """A node logs one more slot, unless it has, and endorses a result for it."""
        if self.spec.logged[node,] < len(history):
            self.sync_log(node, len(history))
        self.endorse(node, epoch, history[:-1], history, code)

    def agree(self, epoch: int, history: str, nodes: set[int], code: str = "old") -> None:
        """Some nodes endorse one more slot, which confirms it, and a client gets the result."""
        for node in nodes:
            self.vote(node, epoch, history, code)
        self.count(epoch, history[:-1], history, nodes, "later")
        self.release(epoch, history)


# --- what must be reachable ---


def decide_and_read(t: LogRun) -> bool:
    """A follower acknowledges a write first, a read elsewhere sees it, and the voters change."""
    t.elect(A, {1, 2, 4})
    t.offer(A, 1, "x", {1, 2})
    t.share_vote(1, A, 1, "x")
    t.apply(2, A, 1, "x", {1, 2})
    t.offer(A, 2, "y", {1})
    t.share_vote(1, A, 2, "y")
    t.shortcut(A, 2, follower=3)
    t.apply(1, A, 1, "x", {1, 2})
    t.report_missing(2, A, 2, R)
    t.report_missing(3, A, 2, R)
    t.skip_slot(1, A, R, 0, 2, 1, 2, "old")
    t.send_watermark(1, A, 1, 1)
    t.learn_from_watermark(3, A, 1, "x", A)
    t.extend(3, 1, "x")
    t.answer(3, 1)
    t.offer(A, 3, "change", {1, 2})
    t.vote(2, A, 2, "y")
    t.apply(1, A, 2, "y", {1, 2})
    t.apply(1, A, 3, "change", {1, 2})
    t.offer(A, 5, "x", {4})
    t.count(1, A, 5, "x", {4})
    t.step_down(A)
    t.report_decided(1, 5, "x")
    t.start(1)
    t.fetch(1, 1, "x")
    return (R, 1) in t.spec.served and (1, R) in t.spec.precedes and (5, "x") in t.spec.published


def confirm_split_and_choose(t: ResultsRun) -> bool:
    """A result outlasts a power failure, the fallback contradicts it, and an operator chooses."""
    t.agree(0, "a", {1, 2})
    t.lose_power(2, 0, "a", "")
    t.vote(2, 0, "a")
    t.change_code(2, 0, "a", "new")
    t.agree(0, "b", {3, 4})
    has_split = (0,) in t.spec.split
    t.save_unconfirmed(0, "b", "bb", set())
    t.choose(1, "a")
    for node, vote in ((2, "a"), (3, "b")):
        t.enter_epoch(node, 0, vote, 1, vote)
    t.adopt(3, 1, "b", "a")
    t.change_code(3, 1, "a", "new")
    t.agree(1, "ab", {2, 3}, "new")
    t.agree(1, "ab.", set())
    return has_split and (1, "ab.") in t.spec.released and (1,) not in t.spec.split


RUNS: dict[str, tuple[Any, Callable[[Any], bool]]] = {
    "multipaxos": (LogRun, decide_and_read),
    "confirmation": (ResultsRun, confirm_split_and_choose),
}

# --- what a rule prevents. Each function has the name of its rule. ---

COUNTEREXAMPLES: dict[str, Callable[[Any], None]] = {}


def counterexample(scenario: Callable[[Any], None]) -> None:
    COUNTEREXAMPLES[scenario.__name__] = scenario


@counterexample
def highest_report(t: LogRun) -> None:
    t.elect(A, {1, 2})
    t.write(A, 1, "x", {1, 2})
    t.elect(B, {2, 3})
    t.write(B, 1, "y", {2, 3})


@counterexample
def keep_promise(t: LogRun) -> None:
    t.elect(A, {1, 2})
    t.elect(B, {2, 3})
    t.write(B, 1, "y", {2, 3})
    t.write(A, 1, "x", {1, 2})


def _overrule_a_minority(t: LogRun) -> None:
    t.elect(A, {1, 2})
    t.offer(A, 1, "x", {1})
    t.elect(B, {2, 3})
    t.write(B, 1, "y", {2, 3})


@counterexample
def same_ballot(t: LogRun) -> None:
    _overrule_a_minority(t)
    t.send_watermark(2, B, 1, 1)
    t.learn_from_watermark(1, B, 1, "x", A)


@counterexample
def lost_slot(t: LogRun) -> None:
    _overrule_a_minority(t)
    t.fetch(1, 1, "y")
    t.send_watermark(1, A, 1, 1)
    t.learn_from_watermark(4, A, 1, "x", A)


@counterexample
def watermark_is_decided(t: LogRun) -> None:
    _overrule_a_minority(t)
    t.send_watermark(1, A, 0, 1)
    t.learn_from_watermark(4, A, 1, "x", A)


@counterexample
def durable_votes(t: LogRun) -> None:
    t.elect(A, {1, 3})
    t.offer(A, 1, "x", {3})
    t.share_vote(1, A, 1, "x")
    t.apply(3, A, 1, "x", {1, 3})
    t.start(1)
    t.elect(B, {1, 2})
    t.write(B, 1, "y", {1, 2})


@counterexample
def leaders_vote(t: LogRun) -> None:
    t.elect(A, {1, 2})
    t.offer(A, 1, "x", {2, 3})
    t.apply(2, A, 1, "x", {2, 3})
    t.shortcut(A, 0, follower=3)
    t.answer(3, 0)


@counterexample
def barrier_covers_shared(t: LogRun) -> None:
    t.elect(A, {1, 2})
    t.offer(A, 1, "x", {1, 2})
    t.share_vote(1, A, 1, "x")
    t.apply(2, A, 1, "x", {1, 2})
    t.shortcut(A, 0, follower=3)
    t.answer(3, 0)


@counterexample
def changes_not_shared(t: LogRun) -> None:
    t.elect(A, {1, 2})
    for slot, value in ((1, "change"), (2, "x")):
        t.offer(A, slot, value, {1, 2})
        t.share_vote(1, A, slot, value)
        t.apply(4, A, slot, value, {1, 2})
    t.elect(C, {4})
    t.write(C, 3, "y", {4})
    t.shortcut(A, 2, follower=2)
    t.fetch(2, 1, "change")
    t.fetch(2, 2, "x")
    t.answer(2, 2)


@counterexample
def counting_window(t: LogRun) -> None:
    t.elect(A, {1, 2, 4})
    t.write(A, 1, "change", {1, 2})
    t.write(A, 2, "x", {1, 2})
    t.offer(A, 3, "x", {1, 2})
    t.share_vote(1, A, 3, "x")
    t.count(2, A, 3, "x", {1, 2})  # node 2 still believes in the old voters
    t.fetch(4, 1, "change")
    t.fetch(4, 2, "x")
    t.elect(C, {4})
    t.write(C, 3, "y", {4})


@counterexample
def no_higher_promise(t: LogRun) -> None:
    t.elect(A, {1, 2})
    t.elect(B, {2, 3})
    t.write(B, 1, "y", {2, 3})
    t.shortcut(A, 0, follower=3)
    t.answer(1, 0)


@counterexample
def confirm_after_arrival(t: LogRun) -> None:
    t.elect(A, {1, 2})
    t.confirm(3, A, R)
    t.elect(B, {2, 3})
    t.write(B, 1, "y", {2, 3})
    t.read_arrives(R)
    t.begin(A, 0)
    t.end(A, 0, 0, {1, 3})
    t.answer(1, 0)


@counterexample
def reports_decided(t: LogRun) -> None:
    t.elect(A, {1, 2})
    t.write(A, 1, "x", {1, 2})
    t.elect(B, {2, 3})
    t.shortcut(B, 0, follower=3)
    t.answer(3, 0)


@counterexample
def leader_keeps_gaps_private(t: LogRun) -> None:
    t.elect(A, {1, 2})
    t.offer(A, 1, "x", {1, 2})
    t.share_vote(1, A, 1, "x")
    t.offer(A, 2, "y", {1, 2})
    t.count(1, A, 2, "y", {1, 2})
    t.report_decided(1, 2, "y")
    t.apply(2, A, 1, "x", {1, 2})
    t.fetch(2, 2, "y")
    t.shortcut(A, 1, follower=3)
    t.fetch(3, 1, "x")
    t.answer(3, 1)


@counterexample
def quorum_of_the_round(t: LogRun) -> None:
    """The new voters confirm a round that began under the old ones."""
    t.elect(A, {1, 2, 4})
    t.offer(A, 1, "change", {1, 2})
    t.elect(B, {2, 3})
    t.write(B, 1, "change", {2, 3}, prior=A)
    t.write(B, 2, "y", {2, 3})
    t.read_arrives(R)
    t.begin(A, 0)
    t.fetch(1, 1, "change")
    t.fetch(1, 2, "y")
    t.confirm(4, A, R)
    t.end(A, 0, 0, {1, 4})
    t.answer(4, 0)


@counterexample
def extends_previous_vote(t: ResultsRun) -> None:
    t.agree(0, "a", {1, 2})
    t.agree(0, "b", {2, 3})


@counterexample
def never_retreats(t: ResultsRun) -> None:
    t.agree(0, "a", {1, 2})
    t.adopt(2, 0, "a", "")
    t.agree(0, "b", {2, 3})


def _forget_a_result(t: ResultsRun) -> None:
    t.agree(0, "a", {1, 2})
    t.lose_power(2, 0, "a", "")
    t.change_code(3, 0, "", "new")


@counterexample
def endorse_only_logged(t: ResultsRun) -> None:
    t.vote(1, 0, "a")
    t.endorse(2, 0, "", "a", "old")
    t.count(0, "", "a", {1, 2}, "later")
    t.release(0, "a")
    t.lose_power(2, 0, "a", "")
    t.agree(0, "b", {2, 3})


@counterexample
def recorded_code(t: ResultsRun) -> None:
    _forget_a_result(t)
    t.agree(0, "b", {2, 3}, "new")


@counterexample
def same_code_same_results(t: ResultsRun) -> None:
    t.agree(0, "a", {1, 2})
    t.lose_power(2, 0, "a", "")
    t.agree(0, "b", {2, 3})


@counterexample
def lost_slots_keep_code(t: ResultsRun) -> None:
    _forget_a_result(t)
    t.change_code(2, 0, "", "new")
    t.agree(0, "b", {2, 3}, "new")


@counterexample
def sync_before_new_code(t: ResultsRun) -> None:
    t.agree(0, "a", {1, 2})
    t.change_code(2, 0, "a", "new")
    t.lose_power(2, 0, "a", "")
    t.change_code(3, 0, "", "new")
    t.agree(0, "b", {2, 3}, "new")


@counterexample
def lost_slots_stay_settled(t: ResultsRun) -> None:
    """Node 2 passes its lost vote on a defeated history, and returns with other code."""
    t.agree(0, "a", {1, 3})
    t.adopt(2, 0, "", "a")
    t.agree(0, "aa", {1, 2})
    t.lose_power(2, 0, "aa", "")
    t.vote(2, 0, "b")
    t.vote(2, 0, "bb")
    t.change_code(2, 0, "bb", "new")
    t.adopt(2, 0, "bb", "a")
    t.change_code(3, 0, "a", "new")
    t.agree(0, "ab", {2, 3}, "new")


@counterexample
def majorities_have_no_fallback(t: ResultsRun) -> None:
    """The voters of a later configuration contradict an absent majority of the former ones."""
    t.agree(0, "a", {1, 2, 3, 4})
    t.agree(0, "aa", {1, 2})
    t.agree(0, "ab", {3, 4})


@counterexample
def choice_comes_first(t: ResultsRun) -> None:
    t.choose(1, "a")
    for node in (2, 3):
        t.enter_epoch(node, 0, "", 1, "b")
    t.count(1, "", "b", {2, 3}, "later")
    t.release(1, "b")

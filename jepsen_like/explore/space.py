"""The state space of a cluster: its initial states, its transitions and its symmetry reduction.

A state is a tuple of integers: each node's fingerprint, then the facts so far as a bit set. The
facts include every message that was ever sent. Any of them can be delivered at any time, any number
of times, or never, which covers loss, duplication and reordering.

A node's step depends only on its own state and the event, so the real code runs once for each such
pair. Every other transition is a table lookup.

Nodes interact only through facts, and more facts only enable more steps. Two reductions follow.
Neither hides a violation or lengthens its trace:

- A *silent* step adds facts but leaves the node unchanged, as a retransmission does. It is taken as
  early as possible, so every stored state is *saturated*.
- A *private* step changes the node but adds no fact, as counting a first vote does. It is taken as
  late as possible: in one ``Move`` with the node's next step that adds a fact. Private steps are
  all executed and checked, but the cluster states between them are not stored.

A third reduction discards *stale* promises, which their proposer no longer awaits. That the core
ignores them is not assumed: ``deliver_stale_promises`` verifies it after the search.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import cache, lru_cache
from itertools import combinations_with_replacement
from typing import NamedTuple

from jepsen_like.explore.bounds import Bounds
from jepsen_like.explore.fingerprints import Fingerprint, FingerprintTable
from jepsen_like.explore.invariants import Fact, check_global_invariants
from jepsen_like.explore.node import Action, Node
from jepsen_like.explore.reads import ReadChecker
from jepsen_like.sim.invariants import Violation

State = tuple[int, ...]
Bitset = int
"""A set of actions and facts. Each has one bit; see ``StateSpace.item_by_bit``."""


class Step(NamedTuple):
    """A node's reaction to an event: its next state and its facts, or a violation."""

    event: Bitset
    node: Fingerprint
    facts: Bitset
    violation: Violation | None = None


class Move(NamedTuple):
    """A node's private steps, followed by one step that adds facts or violates an invariant."""

    events: tuple[Bitset, ...]
    node: Fingerprint
    facts: Bitset
    violation: Violation | None = None


def iter_bits(bits: Bitset) -> Iterator[Bitset]:
    """Yield the bits of a set, lowest first."""
    while bits:
        lowest_bit = bits & -bits
        yield lowest_bit
        bits ^= lowest_bit


class StateSpace:
    """The states and transitions within ``bounds``.

    Args:
        bounds: The cluster and its limits.
        discard_stale_promises: Whether to discard stale promises.

    Attributes:
        item_by_bit: The action or fact that each bit stands for.
        ledger: The facts that are not messages.
    """

    def __init__(self, bounds: Bounds, discard_stale_promises: bool = True) -> None:
        self.bounds = bounds
        self.table = FingerprintTable()
        self.item_by_bit: dict[Bitset, Action | Fact] = {}
        self.ledger: Bitset = 0
        self._bit_by_fingerprint: dict[Fingerprint, Bitset] = {}
        self._inbox_masks = [0] * len(bounds.nodes)  # the messages to each node
        self._outbox_masks = [0] * len(bounds.nodes)  # the facts that each node may add
        self._campaign_bit = self._get_bit(self.table.fingerprint(Action.CAMPAIGN))
        self._discard_stale_promises = discard_stale_promises
        self._stale_promises: dict[tuple[Fingerprint, Bitset], Bitset] = {}  # by node and inbox
        self._successors: defaultdict[Fingerprint, set[Fingerprint]] = defaultdict(set)
        self._reads = ReadChecker(bounds)
        self._symmetries = list(bounds.symmetries())
        self._permutation_caches: list[dict[Fingerprint, Fingerprint]] = [
            {} for _ in self._symmetries
        ]
        # The caches belong to the instance, so that they are freed with it.
        self.step = cache(self._step)
        self._cached_node: Callable[[Fingerprint], Node] = lru_cache(1024)(self.table.rebuild)
        self._cached_node_summary = cache(self._summarize_node)
        self._cached_silent_facts = cache(self._find_silent_facts)
        self._cached_steps = cache(self._find_steps)
        self._cached_moves = cache(self._find_moves)
        self._cached_verdict = cache(self._check_global_invariants)
        self._cached_permute_facts = cache(self._permute_facts)

    def initial(self) -> Iterator[State]:
        """Yield one state for each way to distribute the crashes among the nodes."""
        bounds = self.bounds
        for crashing_nodes in combinations_with_replacement(bounds.nodes, bounds.crashes):
            yield (
                *(
                    self.table.fingerprint(Node(me, crashing_nodes.count(me), bounds))
                    for me in bounds.nodes
                ),
                0,
            )

    def inbox(self, state: State, node_index: int) -> Bitset:
        """Return the messages that the node at index ``node_index`` can receive."""
        return state[-1] & self._inbox_masks[node_index]

    def events(self, node: Fingerprint, inbox: Bitset) -> Iterator[Bitset]:
        """Yield the actions and messages that a node can handle, whatever the campaign limit."""
        return iter_bits(self._cached_node_summary(node)[0] | inbox)

    def successors(self, state: State) -> Iterator[tuple[int, Move, State]]:
        """Yield each move, with its node's index and the resulting state, not yet saturated."""
        *nodes, facts = state
        ballots_exhausted = (
            sum([self._cached_node_summary(node)[1] for node in nodes]) >= self.bounds.ballots
        )
        for node_index, node in enumerate(nodes):
            before, after = nodes[:node_index], nodes[node_index + 1 :]
            inbox = facts & self._inbox_masks[node_index]
            known = facts & self._outbox_masks[node_index]
            for move in self._cached_moves(node, inbox, known, ballots_exhausted):
                yield node_index, move, (*before, move.node, *after, facts | move.facts)

    def apply_silent_steps(self, state: State) -> State:
        """Take silent steps until none adds a fact, and discard the stale promises."""
        *nodes, facts = state
        before = None
        while facts != before:
            before = facts
            for node_index, node in enumerate(nodes):
                facts |= self._cached_silent_facts(node, facts & self._inbox_masks[node_index])
        if self._discard_stale_promises:
            for node_index, node in enumerate(nodes[: self.bounds.proposers]):
                facts &= ~self._find_stale_promises(node, facts & self._inbox_masks[node_index])
        return state if facts == state[-1] else (*nodes, facts)

    def deliver_stale_promises(self) -> Iterator[bool]:
        """Deliver each discarded promise to every later state of its recipient.

        Yields:
            Whether the delivery had an effect. If any had, the search may have missed states.
        """
        seen = {
            (node, bit)
            for (node, _), stale in self._stale_promises.items()
            for bit in iter_bits(stale)
        }
        pending = sorted(seen)
        while pending:
            node, promise = pending.pop()
            step = self.step(node, promise)
            yield step.node != node or step.violation is not None or step.facts & ~self.ledger != 0
            # The search may have continued from a symmetric state instead of this one.
            successors = {(each, promise) for each in self._successors[node]} | {
                (self._permute(node, number), self._cached_permute_facts(promise, number))
                for number in range(len(self._symmetries))
            }
            pending += successors - seen
            seen |= successors

    def violation(self, state: State, node_index: int) -> Violation | None:
        """Check the invariants that concern several nodes, after one node has moved."""
        return self._cached_verdict(state[-1] & self.ledger, node_index)

    def canonicalize(self, state: State) -> State:
        """Return the least of the states that differ from this one only by a symmetry."""
        min_state = state
        for number, names in enumerate(self._symmetries):
            nodes = [0] * len(names)
            for old, node in zip(self.bounds.nodes, state, strict=False):
                nodes[names[old].node - 1] = self._permute(node, number)
            if tuple(nodes) <= min_state[:-1]:
                min_state = min(min_state, (*nodes, self._cached_permute_facts(state[-1], number)))
        return min_state

    def _permute_facts(self, facts: Bitset, number: int) -> Bitset:
        if facts & (facts - 1):
            return sum([self._cached_permute_facts(bit, number) for bit in iter_bits(facts)])
        if not facts:
            return 0
        fact = self.table.fingerprint(self.item_by_bit[facts])
        return self._get_bit(self._permute(fact, number))

    def _permute(self, fingerprint: Fingerprint, number: int) -> Fingerprint:
        return self.table.permute_voters(
            fingerprint, self._symmetries[number], self._permutation_caches[number]
        )

    def _find_stale_promises(self, fingerprint: Fingerprint, inbox: Bitset) -> Bitset:
        if (fingerprint, inbox) not in self._stale_promises:
            node = self._cached_node(fingerprint)
            facts = {bit: self.item_by_bit[bit] for bit in iter_bits(inbox)}
            self._stale_promises[fingerprint, inbox] = sum(
                bit
                for bit, fact in facts.items()
                if isinstance(fact, Fact) and not node.is_relevant(fact)
            )
        return self._stale_promises[fingerprint, inbox]

    def _get_bit(self, fingerprint: Fingerprint) -> Bitset:
        if fingerprint not in self._bit_by_fingerprint:
            bit = self._bit_by_fingerprint[fingerprint] = 1 << len(self._bit_by_fingerprint)
            item = self.item_by_bit[bit] = self.table.rebuild(fingerprint)
            if isinstance(item, Fact):
                self.ledger |= bit if item.to is None else 0
                for node_index, node in enumerate(self.bounds.nodes):
                    self._inbox_masks[node_index] |= bit if item.to == node else 0
                    self._outbox_masks[node_index] |= bit if item.sender in (node, None) else 0
        return self._bit_by_fingerprint[fingerprint]

    def _summarize_node(self, fingerprint: Fingerprint) -> tuple[Bitset, int]:
        """Return a node's possible actions, and how often it has campaigned."""
        node = self._cached_node(fingerprint)
        actions = sum(
            self._get_bit(self.table.fingerprint(action)) for action in node.actions(self.bounds)
        )
        return actions, node.campaign_count

    def _step(self, fingerprint: Fingerprint, event: Bitset) -> Step:
        node: Node = self.table.rebuild(fingerprint)
        try:
            facts = node.step(self.item_by_bit[event], self.bounds)
        except Violation as violation:
            return Step(event, fingerprint, 0, violation)
        except NotImplementedError:
            raise  # a gap in the model checker, not a bug in the core
        except Exception as error:  # noqa: BLE001 - reported as a violation of invariant 0
            return Step(event, fingerprint, 0, Violation(0, f"{node.me} raises {error!r}"))
        if not node.is_within_bounds(self.bounds):
            return Step(event, fingerprint, 0)
        self._reads.observe(node.agreement)
        bits = {self._get_bit(self.table.fingerprint(fact)) for fact in facts}
        result = self.table.fingerprint(node)
        self._successors[fingerprint].add(result)
        return Step(event, result, sum(bits))

    def _find_silent_facts(self, node: Fingerprint, inbox: Bitset) -> Bitset:
        facts = 0
        for event in self.events(node, inbox):
            if event != self._campaign_bit and (step := self.step(node, event)).node == node:
                facts |= step.facts
        return facts

    def _find_steps(self, node: Fingerprint, inbox: Bitset, ballots_exhausted: bool) -> list[Step]:
        """Return the steps that are not silent, each with the facts of the silent ones after it."""
        steps = []
        for event in self.events(node, inbox):
            if ballots_exhausted and event == self._campaign_bit:
                continue
            step = self.step(node, event)
            if step.violation is not None:
                steps.append(step)
            elif step.node != node:
                steps.append(
                    Step(event, step.node, step.facts | self._cached_silent_facts(step.node, inbox))
                )
        return steps

    def _find_moves(
        self, start: Fingerprint, inbox: Bitset, known: Bitset, ballots_exhausted: bool
    ) -> list[Move]:
        """Search one node's private steps breadth-first.

        The search also follows private steps after the end of a move. What they reach first needs
        no move of its own, because those steps can be postponed.
        """
        moves: list[Move] = []
        # Including promises that were discarded as stale.
        known |= self._cached_silent_facts(start, inbox)
        seen = {(start, 0)}
        partial_moves, complete_moves = [Move((), start, 0)], list[Move]()
        while partial_moves:
            level, partial_moves, complete_moves = complete_moves + partial_moves, [], []
            for events, node, added, _ in level:
                for event, result, facts, violation in self._cached_steps(
                    node, inbox, ballots_exhausted
                ):
                    new = facts & ~(known | added)
                    if event == self._campaign_bit:
                        new |= event  # never private: it uses up a ballot that all nodes share
                    if added and (new or violation is not None):
                        continue
                    if violation is not None:
                        return [*moves, Move((*events, event), node, 0, violation)]
                    if (result, added | new) not in seen:
                        seen.add((result, added | new))
                        move = Move((*events, event), result, added | new)
                        (complete_moves if move.facts else partial_moves).append(move)
                        if new:
                            moves.append(move._replace(facts=new & ~self._campaign_bit))
        return moves

    def _check_global_invariants(self, ledger: Bitset, node_index: int) -> Violation | None:
        entries = [self.item_by_bit[bit] for bit in iter_bits(ledger)]
        try:
            facts = [each for each in entries if isinstance(each, Fact)]
            check_global_invariants(facts, self.bounds, self.bounds.nodes[node_index], self._reads)
        except Violation as violation:
            return violation
        return None

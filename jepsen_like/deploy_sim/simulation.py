"""One seed of the deployment simulator: its faults, its recovery and its checks."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import combinations
from random import Random
from typing import Final

from jepsen_like.deploy_sim.cluster import (
    APP,
    COMMON,
    FIRST_CODE,
    HEARTBEAT_S,
    RARE,
    SET_TIMER,
    STORE,
    DeployedCluster,
    Journal,
    TimedJournal,
    make_configuration,
)
from jepsen_like.outcome import Outcome, Violation
from paxos.core.consensus.group_commit import WAIT_MAX_S
from paxos.core.errors import InvariantBroken
from paxos.core.ids import NodeId
from paxos.core.limits import Limits
from paxos.core.messages import Level, ReadAnswer, Reconfigure, Results, Status, TakeSnapshot
from paxos.core.serving.confirmation.activation import AFTER_RESTART_S
from paxos.core.serving.confirmation.former_voters import ABSENT_HEARTBEATS
from paxos.core.serving.confirmation.gate import ISOLATION_TEXT
from paxos.core.serving.policy import ALWAYS_CONFIRM, POLICY_MACHINE, policy_command

CODES = (FIRST_CODE, b"b", b"c")
SHAPES = (*["vvv"] * 6, "vvw", "vvw", "vvvvv", "vvvww", "vvvl")
EVEN_SHAPES = ("vv", "vvvv", "vvvv", "vvvw")
"""With an even number of voters, half of them are not a majority, and two halves can tie."""
EVEN_PROBABILITY = 0.25
STEPS = 24
PATIENCE_HEARTBEATS = 60

REQUIRED_EVENTS: Final = (
    *dict.fromkeys((*SHAPES, *EVEN_SHAPES)),
    *("always", "deployments", "small write quorum", "answered without confirmation"),
    *(
        "hidden edit",
        "accept deferred",
        "timer",
        "reconnect",
        "votes lost",
        "snapshot in a dispute",
    ),
    *("edit", "rollback", "crash", "partition", "all restart after an answer", "member replaced"),
    *("power cut", "votes forgotten"),
    *("abstaining", "outvoted", "refused", "results chosen", "previous code started"),
    *("rejoined by snapshot", "served without a minority", "read refused without a majority"),
    "former voters lost",
)
"""The events that a range of seeds must reach."""


def simulate(seed: int, trace: Callable[[str], None] | None = None) -> Outcome:
    """Run one seed. The same seed gives the same run."""
    run = _Run(seed, trace)
    try:
        run.inject_faults()
        run.recover()
        run.lose_minority()
        run.check_trace()
    except Violation as violation:
        return Outcome(seed, violation.name, str(violation), run.hits)
    except InvariantBroken as error:
        return Outcome(seed, "no node stops", str(error), run.hits)
    return Outcome(seed, "", "", run.hits)


def summary(hits: Counter[str]) -> str:
    """Describe what a range of seeds did."""
    return (
        f"{hits['answer']} answers, {hits['edit']} edits, {hits['rollback']} rollbacks,"
        f" {hits['refused']} refusals, {hits['results chosen']} choices by the operator"
    )


class _Run:
    def __init__(self, seed: int, trace: Callable[[str], None] | None) -> None:
        self.hits: Counter[str] = Counter()
        self._trace = trace
        rng = self._rng = Random(seed)
        shape, shape_rng = rng.choice(SHAPES), Random(f"{seed}/shape")
        if shape_rng.random() < EVEN_PROBABILITY:
            shape = shape_rng.choice(EVEN_SHAPES)
        self._shape = shape
        self._codes = CODES[: rng.choice((1, 2, 2, 2, 3, 3))]
        # Such a cluster promises only to stay available, so it gets no edits.
        is_small = len(self._codes) == 1 and set(shape) == {"v"} and rng.random() < 0.5
        shows_edits = rng.random() < 0.7
        self._has_timer = rng.random() < 0.5
        self._after_restart_s = 2 * HEARTBEAT_S if shows_edits or seed % 2 else AFTER_RESTART_S
        self._restart_ends: dict[NodeId, float] = {}  # until when each restart counts
        self._watches: dict[NodeId, int] = {}  # the last one at each node, until it is answered
        cluster = self._cluster = DeployedCluster(
            make_configuration(shape, len(shape) // 2 * is_small),
            Limits(snapshot_entries=rng.choice((6, 20, 1000)), kept_entries=rng.choice((2, 100))),
            seed,
            after_restart_s=self._after_restart_s,
            journal=TimedJournal if self._has_timer else Journal,
            is_thrifty=rng.random() < 0.7,
            shows_edits=shows_edits,
        )
        cluster.traces.on_deviation = partial(self._note, "deviation")
        self._stateful = [n for n, part in enumerate(shape, 1) if part != "w"]
        self._seen = b""  # the longest text that a client has received
        self._app_requests: set[int] = set()
        self._refused: set[int] = set()
        self._checked_count = 0  # of the replies
        self._early_slot, self._early_code = 0, FIRST_CODE  # of the last unconfirmed answer
        self._edited: set[NodeId] = set()  # the nodes that have run other code since then
        self._is_always = bool(seed % 2)
        # The manual promises nothing for a hidden edit after a power failure, or without votes.
        self._loses_power = self._is_always and shows_edits and seed % 4 == 3
        change = {"add" if self._is_always else "remove": [ALWAYS_CONFIRM]}
        cluster.write(policy_command(**change), POLICY_MACHINE)
        cluster.wait(3)
        self._note(shape)
        self._note("always" if self._is_always else "deployments")
        self.hits.update({"small write quorum": is_small, "hidden edit": not shows_edits})

    def _note(self, event: str, detail: object = "") -> None:
        self.hits[event] += 1
        if self._trace:
            self._trace(f"{self._cluster.now.monotonic:.2f} {event} {detail}".rstrip())

    # --- checks ---

    def _check_replies(self) -> None:
        replies = self._cluster.replies[self._checked_count :]
        self._checked_count += len(replies)
        for node, _, reply in replies:
            if isinstance(reply, ReadAnswer):
                self._check_answer(node, reply.number, reply.status, reply.slot, reply.data)
            for each in reply.results if isinstance(reply, Results) else ():
                self._check_answer(node, *each)

    def _check_answer(self, node: NodeId, number: int, status: int, slot: int, text: bytes) -> None:
        if number not in self._app_requests:
            return
        if self._watches.get(node) == number:
            del self._watches[node]
        if status != Status.DONE:
            if b"disagree" in text:
                self._note("refused", number)
                self._refused.add(number)
                if b"former voters" in text:
                    self._note("former voters lost", f"at node {node}")
                elif len(self._codes) == 1:
                    raise Violation("availability", f"node {node} holds equal code: {text!r}")
            elif ISOLATION_TEXT.encode() in text:
                self._note("read refused without a majority", f"at node {node}")
            return
        self._note("answer", f"of node {node} at slot {slot}: {text!r}")
        if not (text.startswith(self._seen) or self._seen.startswith(text)):
            raise Violation("unchanged results", f"node {node} says {text!r} after {self._seen!r}")
        if len(text) > len(self._seen):
            self._seen = text
            replica = self._cluster.replicas[node]
            if not self._is_always and not replica.confirmation.reason:
                self._note("answered without confirmation")
            if not self._is_always and slot <= replica.confirmation.unchecked_through:
                self._early_slot, self._early_code = slot, self._cluster.codes[node]

    def check_trace(self) -> None:
        """Require that the specifications have allowed every step."""
        if deviation := self._cluster.traces.deviation:
            raise Violation("the specifications", deviation.text)

    def _check_activation(self) -> None:
        """A node may answer without votes only under the conditions in the manual."""
        cluster = self._cluster
        for node in self._stateful:
            if node not in cluster.replicas or cluster.replicas[node].confirmation.reason:
                continue
            for peer, _ in sorted(cluster.configuration(node).full_voters):
                if (
                    peer not in cluster.replicas
                    or cluster.codes[peer] != cluster.codes[node]
                    or cluster.now.monotonic < self._restart_ends.get(peer, 0)
                ):
                    raise Violation("results wait", f"node {node} ignores the restart of {peer}")

    @property
    def _are_answers_confirmed(self) -> bool:
        records = self._cluster.records.values()
        return any(each.confirmed.slot >= self._early_slot for each in records)

    # --- faults ---

    def inject_faults(self) -> None:
        """Mix requests, deployments and faults, with some of the messages in between."""
        weights: dict[Callable[[], object], int] = {
            self._write: 10,
            self._write_burst: 2,
            self._set_timer: 3 * self._has_timer,
            self._reconnect: 1,
            self._deploy_without_votes: 2,
            self._snapshot_after_write: 2,
            self._deploy_one: 5,
            self._crash: 2,
            self._change_links: 2,
            self._restart_all_after_answer: 1,
            self._choose_results: 1,
            self._replace_member: 2 * (self._shape == "vvvl"),
        }
        for action in self._rng.choices(list(weights), list(weights.values()), k=STEPS):
            action()
            self._check_replies()
            self._pass_some_time()
            self._read()

    def _pass_some_time(self) -> None:
        cluster, rng = self._cluster, self._rng
        if rng.random() < (0.6 if cluster.leader else 0.1):
            slow = rng.choice([0, *cluster.codes])
            if rng.random() < 0.2:
                cluster.advance(rng.choice((HEARTBEAT_S, HEARTBEAT_S, WAIT_MAX_S)))
            for _ in range(rng.randrange(5)):
                cluster.deliver(lambda m: cluster.is_connected(m) and slow not in m[:2])
        else:
            cluster.wait(rng.choice((0, 0, 1, 1, 2, 6)))
        self._check_replies()
        self._check_activation()
        for each in cluster.statuses().values():
            self.hits[each.standing] += 1
            self.hits["votes forgotten"] += bool(each.lost_through)

    def _write(self, command: bytes = b"") -> int:
        command = command or (RARE if self._rng.random() < 0.3 else COMMON)
        self._note("write", f"{command!r} at node {self._cluster.leader}")
        self._app_requests.add(number := self._cluster.write(command))
        if self._rng.random() < 0.2:
            self._cluster.write(COMMON, STORE)
        router = self._cluster.routers.get(self._cluster.leader)
        self.hits["accept deferred"] += router is not None and router.deadline < math.inf
        return number

    def _write_burst(self) -> None:
        for _ in range(4):
            self._write(COMMON)
            self._cluster.wait()
            self._check_replies()

    def _set_timer(self) -> None:
        """Let the timer fire in a slot that has no command for its machine."""
        self._note("timer", self._write(SET_TIMER))
        self._cluster.wait()
        self._read()
        self._cluster.wait(1)

    def _read(self) -> None:
        """Read at every node, and keep a watch there, so that no wrong result leaves unseen."""
        cluster = self._cluster
        self._check_replies()
        for node in sorted(cluster.replicas.keys() & self._stateful):
            is_linearizable = node == cluster.leader and self._rng.random() < 0.3
            level = Level.LINEARIZABLE if is_linearizable else Level.SESSION
            self._app_requests.add(cluster.read(node, level))
            if node not in self._watches or self._rng.random() < 0.1:  # a redirect drops a watch
                self._watches[node] = cluster.watch(node, self._seen)
                self._app_requests.add(self._watches[node])
        self._check_replies()

    def _deploy_one(self) -> None:
        cluster = self._cluster
        stopped = [node for node in cluster.codes if node not in cluster.replicas]
        self._deploy(self._rng.choice(stopped or self._stateful), self._rng.choice(self._codes))

    def _deploy(self, node: NodeId, code: bytes) -> None:
        cluster = self._cluster
        if self._are_answers_confirmed:
            self._edited = set()
        elif code != self._early_code:
            witnesses = cluster.codes.keys() - self._stateful  # they echo any code's results
            if 2 * len(self._edited | witnesses | {node}) > len(cluster.voters):
                code = cluster.codes[node]
            else:
                self._edited.add(node)
        before = cluster.codes[node]
        self._note(
            "edit" if code > before else "rollback" if code < before else "start", (node, code)
        )
        cluster.deploy(node, code)
        self._restart_ends[node] = cluster.now.monotonic + self._after_restart_s
        self._watches.pop(node, None)
        self._check_replies()

    def _deploy_without_votes(self) -> None:
        """Let a restarted node take part in the log before its peers have its first report."""
        cluster = self._cluster
        self._note("votes lost")
        cluster.loses_votes = True
        self._deploy_one()
        for _ in range(2):
            cluster.wait(1)
            self._check_replies()
            self._check_activation()
            self._write()
        cluster.loses_votes = False

    def _reconnect(self) -> None:
        cluster, before = self._cluster, self._cluster.broken_links
        link = self._rng.choice(list(combinations(cluster.codes, 2)))
        self._note("reconnect", link)
        for links in (before | {link}, before):
            cluster.broken_links = links
            cluster.reconnect()

    def _snapshot_after_write(self) -> None:
        """Request snapshots of results that may yet be outvoted, and restart from one."""
        cluster = self._cluster
        self._write(RARE)
        cluster.loses_votes = self._rng.random() < 0.7
        cluster.wait()
        nodes = [node for node in self._stateful if node in cluster.replicas]
        for node in nodes:
            is_disputed = cluster.replicas[node].confirmation.votes.is_disputed
            self._note("snapshot in a dispute" if is_disputed else "snapshot", node)
            cluster.send_admin(node, TakeSnapshot(1))
        cluster.loses_votes = False
        self._check_replies()
        if nodes and self._rng.random() < 0.5:
            node = self._rng.choice(nodes)
            self._deploy(node, cluster.codes[node])

    def _crash(self) -> None:
        node = self._rng.choice(list(self._cluster.codes))
        self._note("crash", node)
        self._cluster.kill(node)
        self._cut_power([node])

    def _cut_power(self, nodes: list[NodeId]) -> None:
        if self._loses_power:
            self._note("power cut", nodes)
            self._cluster.cut_power(*nodes)

    def _change_links(self) -> None:
        cluster, rng = self._cluster, self._rng
        links = [] if cluster.broken_links else list(combinations(cluster.codes, 2))
        isolated = rng.choice([0, *cluster.codes])
        cluster.broken_links = {
            e for e in links if (isolated in e if isolated else rng.random() < 0.4)
        }
        self._note("partition" if links else "partition ends", sorted(cluster.broken_links))
        cluster.reconnect()

    def _restart_all_after_answer(self) -> None:
        """Replace the followers' code before they hear that their votes have confirmed a result."""
        cluster, leader = self._cluster, self._cluster.leader
        number = self._write(RARE)
        while cluster.outcome(number) is None and cluster.deliver(cluster.is_connected):
            pass
        self._check_replies()
        self._note("all restart after an answer")
        for node in list(cluster.replicas):
            cluster.stop(node)
        cluster.reconnect()
        if self._loses_power:
            self._cut_power([node for node in cluster.codes if self._rng.random() < 0.8])
        code = self._rng.choice(self._codes)
        for node in cluster.codes:
            if node != leader:
                self._deploy(node, code)

    def _replace_member(self) -> None:
        cluster = self._cluster
        if cluster.leader and cluster.configuration(cluster.leader).version == 1:
            parts = self._rng.choice(("lvvv", "vlvv", "vvlv"))
            self._note("member replaced", parts)
            cluster.send_admin(cluster.leader, Reconfigure(1, make_configuration(parts, version=2)))
            if self._rng.random() < 0.5:
                self._lose_former_majority(parts.index("l") + 1)

    def _lose_former_majority(self, demoted: NodeId) -> None:
        """Stop two former voters before the new ones know the votes on their last results."""
        cluster = self._cluster
        cluster.loses_votes = True
        self._write(RARE)
        cluster.wait(2)
        self._check_replies()
        other = self._rng.choice([node for node in (1, 2, 3) if node != demoted])
        for node in (demoted, other):
            self._note("crash", node)
            cluster.kill(node)
        cluster.loses_votes = False
        cluster.wait(3 * ABSENT_HEARTBEATS)
        self._write()

    def _choose_results(self, is_tied: bool = False) -> bool:
        """Keep the results of some node for which no loss is announced, while nothing restarts.

        A node may have forgotten an answer that it sent without votes, so previous code is started
        first. No restart ends a tie between two halves, though. The operator then keeps the half
        that has those answers, even if a power cut has left the nodes unsure which one that is.
        """
        cluster, statuses = self._cluster, self._cluster.statuses()
        is_confirmed = self._are_answers_confirmed
        if not (any(each.refusal for each in statuses.values()) and (is_confirmed or is_tied)):
            return False
        for node in self._rng.sample(self._stateful, len(self._stateful)):
            is_voter = (
                node in statuses and cluster.identity[node] in cluster.configuration(node).voters
            )
            choice = cluster.plan(node) if is_voter and cluster.leader else None
            if (
                choice is not None
                and all(is_tied and "has lost power" in each for each in choice.losses)
                and ((is_confirmed and not choice.losses) or self._has_answers(node))
            ):
                self._note("results chosen", (node, choice.kept.slot))
                cluster.write(choice.command, POLICY_MACHINE)
                return True
        return False

    def _has_answers(self, node: NodeId) -> bool:
        _, text = self._cluster.replicas[node].executor.query(APP, b"", "")
        return text.startswith(self._seen)

    # --- recovery ---

    def recover(self) -> None:
        """End the faults, and follow the manual until all replicas agree and serve."""
        cluster = self._cluster
        cluster.broken_links = set()
        cluster.reconnect()
        self._check_replies()
        for node in sorted(cluster.codes.keys() - cluster.replicas.keys()):
            self._deploy(node, cluster.codes[node])
        self._require("built-in machines", lambda: self._serves(STORE))
        for attempt, code in enumerate(self._codes * 2):
            if self._eventually(self._agrees, 12):
                break
            if not self._choose_results(is_tied=attempt >= len(self._codes)):
                self._note("previous code started", code)
                for node in self._stateful:
                    self._deploy(node, code)
            cluster.wait(8)
        self._require("service resumes", self._agrees, self._give_up_unverifiable_answers)
        session, _ = cluster.replicas[cluster.leader].executor.session(cluster.session)
        assert session is not None
        if applied := self._refused & session.results.keys():
            raise Violation("refusals", f"requests {sorted(applied)} were refused and applied")

    def _give_up_unverifiable_answers(self) -> bool:
        """Discard the state that an outvoted node keeps for its operator, as replacing it would.

        It has answered without confirmation, and the leader's digests no longer reach that slot.
        """
        cluster = self._cluster
        for node, status in cluster.statuses().items() if cluster.leader else ():
            slot = status.answered_through
            is_known = cluster.replicas[cluster.leader].executor.results_digest_at(slot) is not None
            if status.standing == "outvoted" and slot > status.through and not is_known:
                self._note("unverifiable answers given up", node)
                cluster.replicas[node].confirmation.votes.answered_through = 0
                return True
        return False

    def lose_minority(self) -> None:
        """Require service with only a write quorum."""
        cluster = self._cluster
        quorums = cluster.configuration(cluster.leader).quorums
        for node in self._rng.sample(list(cluster.codes), len(cluster.codes)):
            rest = {cluster.identity[each] for each in cluster.replicas if each != node}
            if node != cluster.leader and quorums.is_phase2(rest):
                cluster.kill(node)
        self._require("availability", lambda: self._serves(APP))
        self._note("served without a minority")

    def _serves(self, machine: str) -> bool:
        cluster = self._cluster
        number = self._write(COMMON) if machine == APP else cluster.write(COMMON, machine)
        cluster.wait(1)
        self._check_replies()
        outcome = cluster.outcome(number)
        return outcome is not None and outcome[0] == Status.DONE

    def _agrees(self) -> bool:
        cluster = self._cluster
        if not (self._serves(APP) and cluster.leader):
            return False
        if any(each.standing == "outvoted" for each in cluster.statuses().values()):
            self._note("rejoined by snapshot")
            cluster.send_admin(cluster.leader, TakeSnapshot(1))
            return False
        replicas = [cluster.replicas[node] for node in self._stateful]
        return (
            len({each.digest() for each in replicas}) == 1
            and not any(each.snapshots.diverged_peers or each.gate.refusal for each in replicas)
            and all(each.standing == "voting" for each in cluster.statuses().values())
        )

    def _eventually(self, condition: Callable[[], bool], heartbeats: int) -> bool:
        return any(condition() for _ in range(heartbeats))

    def _require(
        self, name: str, condition: Callable[[], bool], remedy: Callable[[], bool] = bool
    ) -> None:
        while not self._eventually(condition, PATIENCE_HEARTBEATS):
            if remedy():
                continue
            cluster = self._cluster
            nodes = [
                f"node {n} runs {cluster.codes[n]!r} and is {s.standing} at slot {s.position.slot},"
                f" confirmed through {s.through}{', held' * bool(s.refusal)}"
                for n, s in cluster.statuses().items()
            ]
            raise Violation(name, f"the leader is {cluster.leader}; {'; '.join(nodes)}")

"""Replicas that disagree on results: the advice for the operator, and what a choice could lose."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from paxos.codec.configuration_json import configuration_from_fields
from paxos.core.config import Configuration, Part
from paxos.core.consensus.quorum import has_small_write_quorum
from paxos.core.ids import NodeId
from paxos.core.messages import StateDigest
from paxos.core.serving.confirmation.coordinator import ConfirmationStatus
from paxos.core.serving.confirmation.votes import is_majority
from paxos.core.serving.policy import KEPT, Rule, policy_command


def read_statuses(documents: Iterable[Mapping[str, Any]]) -> dict[NodeId, ConfirmationStatus]:
    """Return the ``confirmation`` field of each node's status that has one."""
    statuses = {}
    for document in documents:
        if fields := document.get("confirmation"):
            status = ConfirmationStatus(
                **{name: fields[name] for name in ConfirmationStatus._fields if name in fields}
            )
            confirmed, position = (
                StateDigest(fields[name]["slot"], bytes.fromhex(fields[name]["digest"]))
                for name in ("confirmed", "position")
            )
            statuses[document["node"]] = status._replace(confirmed=confirmed, position=position)
    return statuses


def describe_absent_voters(document: Mapping[str, Any]) -> tuple[str, str]:
    """Return the problem and the next step if former voters are missing, or empty texts."""
    statuses = read_statuses(each for each in document["nodes"] if each["part"] != "witness")
    absent = sorted({node for each in statuses.values() for node in each.absent_voters})
    if not (absent and all(each.refusal for each in statuses.values())):
        return "", ""
    problem = (
        "a membership change has lost the majority of its former voters before they confirmed"
        " their last results, so your state machines are held"
    )
    step = f"Start {_name(absent)} with its data directory, even if it was removed"
    configuration = configuration_from_fields(document["configuration"]).configuration
    if choices := rank_choices(configuration, read_statuses(document["nodes"])):
        step += (
            f". If it is gone for good, run `paxos snapshot --keep-results-of {next(iter(choices))}"
            " --accept-loss`, which loses no command, and changes a result only if the nodes' code"
            " differs or is not deterministic"
        )
    return problem, f"{step}; see docs/operate/recovery.md#when-replicas-disagree."


def describe_lost_results(document: Mapping[str, Any]) -> tuple[str, str]:
    """Return the problem and the next step if a power failure has lost votes, or empty texts."""
    statuses = read_statuses(document["nodes"])
    lost = {node: each for node, each in statuses.items() if each.lost_code}
    if not lost:
        return "", ""
    codes = sorted({each.lost_code for each in lost.values()})
    problem = (
        f"{_name(list(lost))} has lost results in a power failure, and runs or follows other code"
        " now, so it abstains until it learns them"
    )
    step = (
        f"Start the nodes that are down. If none is, start the previous code ({' or '.join(codes)})"
        " on one full voter, and deploy once `paxos status --check` passes"
    )
    configuration = configuration_from_fields(document["configuration"]).configuration
    if choices := rank_choices(configuration, statuses):
        problem += ", and your state machines are held"
        step += (
            f". If that code is gone, run `paxos snapshot --keep-results-of {next(iter(choices))}"
            " --accept-loss`, which loses no command, but may change the last results"
        )
    return problem, f"{step}; see docs/operate/recovery.md#when-replicas-disagree."


def describe_disagreement(document: Mapping[str, Any]) -> tuple[str, str]:
    """Return the state of the vote on results and the next step, or empty texts if all is well."""
    nodes = document["nodes"]
    statuses = read_statuses(each for each in nodes if each["part"] != "witness")
    outvoted = [n for n, each in statuses.items() if each.standing == "outvoted"]
    abstaining = [n for n, each in statuses.items() if each.standing == "abstaining"]
    serving = [n for n, each in statuses.items() if not each.refusal]
    if len(serving) == len(statuses) and not abstaining:
        return "", ""
    # These nodes know of a confirmed digest that contradicts their own confirmed results. Two
    # majorities share a voter, so that voter has forgotten its vote, whatever the code does.
    forked = [
        n for n in outvoted if statuses[n].epoch < statuses[n].confirmed.slot <= statuses[n].through
    ]
    if forked and not has_small_write_quorum(
        configuration_from_fields(document["configuration"]).configuration.quorums
    ):
        return (
            f"{_name(forked)} has seen two majorities confirm different results, so some node has"
            " forgotten its votes, as after a start from a snapshot of its VM or volume"
        ), (
            "The code is not the cause, and each side may have acknowledged writes that the other"
            " lacks. Stop all nodes, keep every data directory, and follow"
            " docs/operate/recovery.md#data-directory-rollback."
        )
    facts = [f"{_name(outvoted)} contradicts the confirmed results"] if outvoted else []
    if abstaining:
        facts.append(f"{_name(abstaining)} computed other results before its restart")
    if serving and outvoted:
        if losses := list(_find_unconfirmed_answers({n: statuses[n] for n in outvoted}, ())):
            return "; ".join(facts + losses), (
                "The majority serves. Keep a copy of that node's directory, which has the only"
                " record of those results, and replace the node;"
                " see docs/operate/recovery.md#when-replicas-disagree."
            )
        if len(codes := {n.get("code") for n in nodes if n["node"] in statuses}) == 1 and all(
            codes
        ):
            return "; ".join(facts), (
                f"The majority serves; no write is lost. Run `paxos snapshot` to let"
                f" {_name(outvoted)} rejoin. All nodes have the same code, so look for"
                " nondeterminism, or for a setting that differs."
            )
        return "; ".join(facts), (
            f"The majority serves; no write is lost. Restart {_name(outvoted)} with the code of"
            f" node {serving[0]}, or run `paxos snapshot` to let it rejoin with its own code."
        )
    facts.append("no majority can confirm new results, so your state machines are held")
    if any(each.former_voters for each in statuses.values()):
        facts.append("a node that became a voter after the disputed command cannot break the tie")
    configuration = configuration_from_fields(document["configuration"]).configuration
    step = _describe_next_step(configuration, read_statuses(nodes), outvoted, abstaining)
    return "; ".join(facts), f"{step}; see docs/operate/recovery.md#when-replicas-disagree."


def _describe_next_step(
    configuration: Configuration,
    statuses: Mapping[NodeId, ConfirmationStatus],
    outvoted: Sequence[NodeId],
    abstaining: Sequence[NodeId],
) -> str:
    """A restart comes last, because nondeterministic code cannot compute its results again."""
    choices = rank_choices(configuration, statuses)
    if lossless := [node for node, choice in choices.items() if not choice.losses]:
        others = f" (nor would keeping {_name(lossless[1:])})" if lossless[1:] else ""
        return (
            f"Restart no node yet. Run `paxos snapshot --keep-results-of {lossless[0]}`, which"
            f" changes no acknowledged result{others}. Then deploy the correct code"
        )
    steps = []
    if absent := [node for node in configuration.nodes if node not in statuses]:
        steps.append(f"start {_name(absent)}, with its previous code if it refuses the new one")
    elif not choices:
        return "Restart no node yet. The replicas are still voting, so run `paxos status` again"
    if outvoted:
        steps.append(f"restart {_name(outvoted)} with the code that computed the confirmed results")
    if abstaining:
        steps.append(f"restart {_name(abstaining)} with its previous code")
    if choices:
        steps.append(
            f"run `paxos snapshot --keep-results-of {next(iter(choices))}`, which first says what"
            " may be lost"
        )
    has_restart = absent or outvoted or abstaining
    warning = "Restart no other node" if has_restart else "Restart no node yet"
    return f"To continue, {'. Otherwise, '.join(steps)}. {warning}"


def _name(nodes: Sequence[NodeId]) -> str:
    return "node " + ", ".join(map(str, nodes))


class Choice(NamedTuple):
    """A plan to keep one node's results.

    Attributes:
        kept: The digest that will count as confirmed.
        losses: Each way in which a client may have received results that will be discarded.
    """

    kept: StateDigest
    losses: list[str]

    @property
    def command(self) -> bytes:
        """The command for ``POLICY_MACHINE`` that carries out the plan."""
        return policy_command(add=[Rule(KEPT, f"{self.kept.slot} {self.kept.digest.hex()}")])


def rank_choices(
    configuration: Configuration, statuses: Mapping[NodeId, ConfirmationStatus]
) -> dict[NodeId, Choice]:
    """Return the plans that exist now, the safest first. Plan again before carrying one out."""
    members = {node: each for node, each in statuses.items() if node in configuration.nodes}
    plans = {
        node: plan
        for node, _ in sorted(configuration.full_voters)
        if node in members and members[node].refusal
        if (plan := plan_choice(configuration, members, node, configuration.version))
    }

    def risk(node: NodeId) -> tuple[bool, int, int]:
        status = members[node]
        return status.standing == "outvoted", len(plans[node].losses), -len(status.supporters)

    return {node: plans[node] for node in sorted(plans, key=risk)}


def plan_choice(
    configuration: Configuration,
    statuses: Mapping[NodeId, ConfirmationStatus],
    node: NodeId,
    known_version: int,
) -> Choice | None:
    """Plan to keep the results of ``node``. Return None while it lags, or votes may still change.

    They may as long as some node serves, so only a cluster that is held needs and gets a plan.

    Args:
        configuration: The current members.
        statuses: Those of the members that respond, including ``node``.
        node: The chosen full voter. It must be able to lead, so that the others can echo its votes.
        known_version: The version of the latest configuration that ``node`` knows.
    """
    if known_version != configuration.version:
        return None  # its status would not name the voters that have been removed since
    chosen = statuses[node]
    stateful = [each.node for each in configuration.members if each.part is not Part.WITNESS]
    responding = {each: statuses[each] for each in stateful if each in statuses}
    losses = list(_find_unconfirmed_answers(responding, chosen.supporters))
    if any(each.epoch != chosen.epoch for each in statuses.values()):
        return None
    if chosen.standing == "outvoted":
        lost = f"a majority has confirmed other results after slot {chosen.through}"
        return Choice(chosen.position, [lost, *losses])
    if not all(each.refusal and each.confirmed == chosen.confirmed for each in responding.values()):
        return None
    if chosen.through < max(each.confirmed.slot for each in statuses.values()):
        return None
    # No responding node has confirmed another history. An absent one may have.
    absent = [each for each in stateful if each not in statuses]
    # So may one that has lost power, with the help of any vote that is lost.
    forgetful = [each for each in statuses if statuses[each].lost_through > chosen.through]
    rivals = {
        v for v in configuration.voters if v.node not in chosen.supporters or v.node in forgetful
    }
    may_confirm = is_majority(configuration, rivals) or configuration.quorums.is_phase2(rivals)
    if may_confirm and (senders := [each for each in forgetful if each in responding]):
        losses.append(
            f"{_name(senders)} has lost power, and may have confirmed and returned other results"
            f" after slot {chosen.through}"
        )
    if absent and may_confirm:
        losses.append(
            f"{_name(absent)} does not respond, and may have confirmed and returned other results"
            f" after slot {chosen.through}"
        )
    elif chosen.former_members and (
        gone := sorted({*absent, *chosen.former_members} - statuses.keys())
    ):
        # Each slot is confirmed by its own voters, so a replacement's vote proves nothing.
        losses.append(
            f"{_name(gone)} was removed or does not respond, and may have confirmed and returned"
            f" other results after slot {chosen.through}"
        )
    elif contenders := _find_contenders(configuration, responding, chosen):
        losses.append(
            f"{_name(contenders)} lacks the votes of some nodes, which may confirm other results"
            f" after slot {chosen.through} before the choice takes effect"
        )
    return Choice(chosen.position, losses)


def _find_contenders(
    configuration: Configuration,
    statuses: Mapping[NodeId, ConfirmationStatus],
    chosen: ConfirmationStatus,
) -> list[NodeId]:
    """Return the nodes whose other results could get a majority, as when a partition ends."""
    voter_sets = [{each.node for each in configuration.voters}, *map(set, chosen.former_voters)]
    # An outvoted node still repeats its last vote, which may be for a rival.
    silent = set(_find_silent_voters(configuration, statuses)).intersection(chosen.supporters)
    return [
        node
        for node, each in statuses.items()
        if each.standing != "outvoted"
        and each.position != chosen.position
        and any(
            2 * len(voters.difference(each.opponents, silent)) > len(voters)
            for voters in voter_sets
        )
    ]


def _find_silent_voters(
    configuration: Configuration, statuses: Mapping[NodeId, ConfirmationStatus]
) -> list[NodeId]:
    """Return the outvoted nodes that cannot vote again, unless they are restarted.

    Such a node rejoins only with a confirmed snapshot of later results than its own, or echoes
    while it lacks the snapshot of an earlier choice.
    """
    stateful = {each.node for each in configuration.members if each.part is not Part.WITNESS}
    if stateful - statuses.keys() or not all(
        each.snapshot_slots and each.position.slot > each.confirmed.slot
        for each in statuses.values()
    ):
        return []  # some node may have such a snapshot, or may yet take one
    saved = max(slot for each in statuses.values() for slot in each.snapshot_slots[:2])
    captured = [each.snapshot_slots[2] for each in statuses.values()]  # saved only if confirmed
    return [
        node
        for node, each in statuses.items()
        if each.standing == "outvoted"
        and each.snapshot_slots[0] >= each.epoch
        and saved <= each.through
        and not any(each.through < slot <= each.confirmed.slot for slot in captured)
    ]


def _find_unconfirmed_answers(
    statuses: Mapping[NodeId, ConfirmationStatus], supporters: Sequence[NodeId]
) -> Iterator[str]:
    for node, each in statuses.items():
        agrees = each.standing == "voting" and node in supporters
        if each.answered_through > each.through and not agrees:
            yield (
                f"node {node} may have returned its own results for slots {each.through + 1} to"
                f" {each.answered_through}, while confirmation was inactive"
            )

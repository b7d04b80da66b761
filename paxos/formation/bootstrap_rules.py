"""The rules of ``paxos bootstrap``, which permits empty nodes to form a cluster.

The command probes its URLs in rounds. After a round in which all of them were empty, its probes
carry a permit for the first peer's process. That node still checks every peer by itself, so a
permit cannot create a second cluster; see ``paxos.formation.rules``.

A command that has seen a cluster never sends a permit again. Otherwise, a repeated command that
waits for a quorum would form an empty cluster if the last volume were lost meanwhile.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from paxos.formation.messages import Probe, ProbeResponse
from paxos.formation.steps import Wait
from paxos.net.urls import address, format_url_errors


class Formed(NamedTuple):
    """A cluster that has elected a leader, and whether it formed on this command's permit."""

    cluster: str
    is_new: bool


class BootstrapRules:
    """The decisions of one run of the command. They do no I/O.

    Args:
        cluster: The ID of the cluster that the command's settings expect, or "".

    Attributes:
        probe: What to send to every URL in the next round.
    """

    def __init__(self, cluster: str = "") -> None:
        self._expected = cluster
        self._seen = ""  # the latest cluster in any answer
        self._permitted: set[int] = set()  # the incarnations that were offered a permit
        self.probe = Probe()

    @property
    def has_permitted(self) -> bool:
        """Whether a node may have got a permit."""
        return bool(self._permitted)

    def decide(self, answers: Mapping[str, ProbeResponse | str]) -> Formed | Wait:
        """Return the outcome of a round, given each URL's answer or the reason for its silence."""
        self.probe = Probe()
        responses = {url: each for url, each in answers.items() if not isinstance(each, str)}
        errors = {url: each for url, each in answers.items() if isinstance(each, str)}
        for each in responses.values():
            self._seen = each.record.cluster if each.record else self._seen
        if self._seen:
            return self._await_leader(responses)
        if errors:
            return Wait(f"not every node answers ({format_url_errors(errors)})")
        if self._expected:
            return Wait(
                f"every node is empty, but this command expects cluster {self._expected}. To form"
                " a new one, run it without PAXOS_CLUSTER and that cluster's file"
            )
        return self._permit(responses)

    def _permit(self, responses: Mapping[str, ProbeResponse]) -> Wait:
        if len({tuple(map(address, each.peers)) for each in responses.values()}) > 1:
            lists = {url: f"lists {','.join(each.peers)}" for url, each in responses.items()}
            return Wait(
                f"the nodes have different peer lists ({format_url_errors(lists)}). Give all of"
                " them the same PAXOS_PEERS"
            )
        first = next((each for each in responses.values() if each.url in each.peers[:1]), None)
        if first is None:
            peers = ",".join(next(iter(responses.values())).peers)
            return Wait(
                "none of these URLs leads to the first peer, which forms the cluster. Set"
                f" PAXOS_PEERS={peers}"
            )
        if any(each.needs_permit for each in responses.values()):
            self.probe = Probe(permit=first.boot)
            self._permitted.add(first.incarnation)
        return Wait(f"{first.url} has yet to form the cluster")

    def _await_leader(self, responses: Mapping[str, ProbeResponse]) -> Formed | Wait:
        records = {url: r.record for url, r in responses.items() if r.record and not r.retired}
        if len({each.cluster for each in records.values()}) > 1:
            clusters = {url: f"is in cluster {each.cluster}" for url, each in records.items()}
            return Wait(f"these URLs lead to several clusters ({format_url_errors(clusters)})")
        led = [url for url in records if (view := responses[url].view) and view.leader]
        if not led:
            return Wait(f"cluster {self._seen} exists, but no node reports a leader")
        record = records[led[0]]
        if self._expected and self._expected not in record.lineage.line:
            return Wait(
                f"the nodes are cluster {record.cluster}, but this command expects cluster"
                f" {self._expected}. Check the URLs and PAXOS_CLUSTER"
            )
        is_new = any(each.incarnation in self._permitted for each in record.founders)
        if is_new and len(led) < len(responses):  # so that the next command finds all of them
            return Wait(f"some nodes of cluster {record.cluster} are still starting")
        return Formed(record.cluster, is_new)

"""What a node has learned from probes: the base of the rules for each phase of its life.

The rules do no I/O. A driver probes the URLs in ``urls_to_probe``, reports the answers to
``record_response``, and carries out the step that ``decide`` returns.

Every probe starts from the node's own peer list, or from a log that belongs at the node's URL. It
never starts from URLs in a directory that came from elsewhere, because they would lead a copy to
the cluster of its original.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable

from paxos.core.config import Configuration, Member, Part
from paxos.formation.messages import Candidate, ClusterView, Phase, Probe, ProbeResponse
from paxos.formation.placement import Placement
from paxos.formation.steps import Step, Wait
from paxos.net.urls import address, format_url_errors
from transports.resolver import DNS_FAILURE_TEXT

CALL_EXPIRY_S = 10.0
"""How long a node remembers that it was probed. A caller that is still there probes much sooner."""

CALL_WINDOW_S = 0.7
"""How long a new cluster listens before it starts. A member calls a lost peer more often."""

CALLERS_MAX = 32
"""The number of callers that a node remembers, which is more than a deployment has nodes."""

_NO_ANSWER_YET = "no answer yet"


class Survey[View: ClusterView | None](ABC):
    """The answers to a node's probes, and the probes that it has received.

    ``View`` is the node's own view of its cluster, which is None until its log is open.

    Args:
        placement: The node's URL and peers.
        me: The node's incarnation and record.
        boot: A random number that tells this process from one that runs on a copy.
        now: The time in seconds, on the clock that the other methods get.

    Attributes:
        epoch: Read it before sending a probe, and pass it to ``record_response`` with the answer.
            It only rises. A candidate binds to no record from a probe of an earlier epoch.
    """

    def __init__(self, placement: Placement, me: Candidate, boot: int, now: float) -> None:
        self._placement = placement
        self._address = address(placement.url)
        self._me = me
        self._boot = boot
        self._started_at = now
        # By address, the answer to the latest probe that has ended. A failed probe removes it, and
        # so do the rules once it is out of date.
        self._responses: dict[str, ProbeResponse] = {}
        # By address, why a probe last failed. A later answer leaves it in place, so it counts only
        # while the address is not in ``_responses``.
        self._errors: dict[str, str] = {}
        # For each key of ``_responses``, the ``epoch`` at which its probe was sent.
        self._response_epochs: dict[str, int] = {}
        # When each probe was last received, oldest first. It has at most ``CALLERS_MAX`` entries,
        # which may have expired; see ``_recent_calls``.
        self._calls: dict[Probe, float] = {}
        self.epoch = 0

    @abstractmethod
    def decide(self, now: float, own_view: View) -> Step:
        """Return the next step."""

    @abstractmethod
    def _phase(self, now: float) -> Phase: ...

    # --- probes -----------------------------------------------------------------------------------

    def urls_to_probe(self, now: float, own_view: View) -> tuple[str, ...]:
        """Return the listed URLs, and those of the members that the nodes there know."""
        views = [
            response.view
            for response in self._running_peers()
            if response.view
            and response.phase is not Phase.MOVING
            and (response.phase is Phase.MEMBER or response.view.leader == response.view.node)
        ]
        latest = max((each.configuration for each in views), key=_version, default=None)
        return unique_urls(*member_urls(latest), *self._placement.peers)

    def probe_for(self, url: str, own_view: View) -> Probe:
        """Return the probe to send to ``url``."""
        return Probe(url=self._placement.url)

    def answer(self, probe: Probe, now: float, own_view: View) -> ProbeResponse:
        """Answer a probe."""
        self.record_call(probe, now)
        calls = self._recent_calls(now)
        url = self._placement.url
        peers = self._placement.peers
        return ProbeResponse(
            url,
            self._me.incarnation,
            peers,
            self._me.record,
            own_view,
            self._boot,
            self._phase(now),
            tuple(each.url for each in calls if each.is_new),
            next((each.cluster for each in calls if self._is_foreign(each.cluster)), ""),
        )

    def record_call(self, probe: Probe, now: float) -> None:
        """Record that a node has probed or dialed this one."""
        self._calls.pop(probe, None)
        self._calls[probe] = now
        if len(self._calls) > CALLERS_MAX:
            del self._calls[next(iter(self._calls))]

    def record_response(self, url: str, epoch: int, response: ProbeResponse | str) -> None:
        """Record the answer from ``url``, or the reason that there was none."""
        key = address(url)
        if (
            isinstance(response, ProbeResponse)
            and response.incarnation != self._me.incarnation
            and address(response.url) != key
        ):
            response = f"the node there calls itself {response.url}; use one spelling everywhere"
        if isinstance(response, str):
            self._responses.pop(key, None)
            self._errors[key] = response
        else:
            self._responses[key] = response
            self._response_epochs[key] = epoch

    def forget_leader(self) -> None:
        """Discard the leader's answer, which is out of date after a ``Propose``."""
        if (leader := self._find_leader()) is not None:
            del self._responses[address(leader[0])]

    def _recent_calls(self, now: float) -> list[Probe]:
        return [probe for probe, at in self._calls.items() if now - at < CALL_EXPIRY_S]

    def _describe_callers(self, now: float) -> str:
        """Describe the members of another cluster that call the peers, unless they are peers."""
        calls = [each for each in self._recent_calls(now) if self._is_foreign(each.cluster)]
        clusters = [each.cluster for each in calls]
        clusters += [each.called_by for each in self._responses.values() if each.record is None]
        listed = {each.record.cluster for each in self._responses.values() if each.record}
        cluster = next((c for c in clusters if self._is_foreign(c) and c not in listed), "")
        urls = ", ".join(sorted({each.url for each in calls if each.url}))
        if not cluster:
            return ""
        return f"members of cluster {cluster} ({urls})" if urls else f"members of cluster {cluster}"

    # --- clusters and members ---------------------------------------------------------------------

    def _is_foreign(self, cluster: str) -> bool:
        return bool(cluster) and (self._me.record is None or cluster != self._me.record.cluster)

    def _running_peers(self) -> list[ProbeResponse]:
        """Return the answers of the running nodes of this node's cluster."""
        return [
            each
            for each in self._responses.values()
            if each.view and each.record and not self._is_foreign(each.record.cluster)
            if not self._is_twin(each)
        ]

    def _latest_configuration(self, own_view: ClusterView | None = None) -> Configuration | None:
        views = (*(each.view for each in self._running_peers()), own_view)
        return max((each.configuration for each in views if each), key=_version, default=None)

    def _find_leader(self) -> tuple[str, ClusterView] | None:
        """Return the URL and view of a leader that knows the latest configuration."""
        latest = self._latest_configuration()
        for key, response in self._responses.items():
            view = response.view
            if (
                view
                and view.leader == view.node
                and latest
                and view.configuration.version == latest.version
                and address(response.url) == key
                and response in self._running_peers()
            ):
                return response.url, view
        return None

    def _find_own_member(self, members: Iterable[Member]) -> Member | None:
        return next((each for each in members if each.incarnation == self._me.incarnation), None)

    def _url_owner(self, members: Iterable[Member]) -> Member | None:
        return next((each for each in members if self._placement.is_at(each.url)), None)

    def _with_url_released(self, members: Iterable[Member]) -> tuple[Member, ...]:
        """Take this node's URL from its holder. A voter keeps its vote until it is succeeded.

        A learner is dropped. Otherwise, repeated wipes would leave dead learners behind.
        """
        released = (m._replace(url="") if self._placement.is_at(m.url) else m for m in members)
        return tuple(each for each in released if each.part or each.url)

    def _is_twin(self, response: ProbeResponse | None) -> bool:
        """Whether the answer is from another process that runs with this node's identity."""
        return bool(
            response
            and response.view
            and response.incarnation == self._me.incarnation
            and response.boot != self._boot
        )

    # --- reasons to wait --------------------------------------------------------------------------

    def _probe_error(self, url: str) -> str:
        return self._errors.get(address(url), _NO_ANSWER_YET)

    def _has_failed(self, url: str) -> bool:
        """Whether the latest probe of ``url`` got no answer."""
        return address(url) in self._errors and address(url) not in self._responses

    def _unreachable_reason(self) -> str:
        """Return why this node's URL, and only that, does not reach this process."""
        for key, response in self._responses.items():
            if response.boot == self._boot and key != self._address:
                return f"this node is also listed as {key}; use one spelling everywhere"
        own_response = self._responses.get(self._address)
        if own_response is None:
            return self._probe_error(self._placement.url)
        return "" if own_response.boot == self._boot else "another process answers there"

    def _url_conflict_reason(self, leader: ClusterView) -> str:
        """Keep two live processes from replacing each other. Safety does not depend on this."""
        url = self._placement.url
        if reason := self._unreachable_reason():
            return f"this node joins once its URL reaches it ({format_url_errors({url: reason})})"
        holder = self._url_owner(leader.configuration.members)
        if holder is not None and holder.part is Part.WITNESS:
            return f"{url} is a witness: run `paxos member replace {holder.node} --url {url} DIR`"
        if holder is not None and holder.node in (leader.node, *leader.connected):
            return f"node {holder.node} has the URL {url} and is still running; stop one of the two"
        return ""

    def _unbound_reason(self, url: str) -> str:
        """Return why the node at ``url`` is not bound to this node's cluster, if it is not."""
        response = self._responses.get(address(url))
        if response is None:
            return self._probe_error(url)
        if response.record is None:
            return "is empty"
        if self._is_foreign(response.record.cluster):
            return f"is in cluster {response.record.cluster}"
        return ""

    def _foreign_cluster_fix(self) -> str:
        """Return advice if a peer is in another cluster, as it is after a recovery."""
        for response in self._responses.values():
            if response.record and self._is_foreign(response.record.cluster):
                if response.retired:
                    continue
                return (
                    f" If cluster {response.record.cluster} at {response.url} is the one to keep,"
                    " as after `paxos recover`, move this node's data directory aside and restart."
                )
        return ""

    def _wait_for_leader(self, latest: Configuration | None, other_fix: str = "") -> Wait:
        record = self._me.record
        assert record is not None
        voters = [each for each in (latest.members if latest else record.founders) if each.part]
        reasons = {
            each.url or f"node {each.node}": reason
            for each in voters
            if (reason := self._down_reason(each))
        }
        if 2 * sum(each != _NO_ANSWER_YET for each in reasons.values()) < len(voters):
            return Wait(f"cluster {record.cluster} has no leader yet")
        if any(DNS_FAILURE_TEXT in each for each in reasons.values()):
            return Wait(
                f"cluster {record.cluster} has no quorum that this node can reach"
                f" ({format_url_errors(reasons)}). Check DNS on this host, and that the others run"
                f" under these names.{self._foreign_cluster_fix()}{other_fix}"
            )
        return Wait(
            f"cluster {record.cluster} has no quorum: {len(voters) - len(reasons)} of"
            f" {len(voters)} voters are running ({format_url_errors(reasons)})."
            f"{self._foreign_cluster_fix()} To keep this cluster, start the others"
            f" on their own directories, and give every node their current URLs as peers."
            f"{other_fix} If their data is lost for good, see `paxos recover --help`"
        )

    def _down_reason(self, member: Member) -> str:
        found = [r for r in self._responses.values() if r.incarnation == member.incarnation]
        if any(each.view for each in found):
            return ""
        if found and found[0].phase is Phase.DISPLACED:
            return f"its directory is at {found[0].url}, where the node waits and says why"
        if found:
            return "is retired" if found[0].retired else "is starting"
        if not member.url:
            return "is being replaced"
        if address(member.url) not in (*self._responses, *self._errors):
            return _NO_ANSWER_YET if self._placement.lists(member.url) else "is not a listed peer"
        return self._unbound_reason(member.url) or "runs without the log of this voter"


def member_urls(configuration: Configuration | None) -> tuple[str, ...]:
    """Return the URLs of the members that have one."""
    return tuple(each.url for each in configuration.members if each.url) if configuration else ()


def unique_urls(*urls: str) -> tuple[str, ...]:
    """Return one URL for each address."""
    return tuple({address(url): url for url in urls}.values())


def _version(configuration: Configuration) -> int:
    return configuration.version

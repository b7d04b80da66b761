"""The health gate between two stages of a rollout, which fails closed.

A site is ready if it has the change, is not bad and does not drift. Its soak time runs only while
it is ready. The driver then writes a probe: a key that the site's programs and edges answer in
their next report. Only that answer lets the site pass. It names the probe's revision, so a report
that an offline edge uploads late cannot be mistaken for one. It also has the program's uptime,
because a program in a crash loop answers too. Its soak time counts from its last start.

Every wait has a deadline, so each site passes or fails in the end. The gate's clocks are those of
one driver: another driver has not seen the sites meanwhile, and starts the soak time again. This
module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Final

from paxos.fleet.reports import DEADLINE_MIN_S
from paxos.fleet.rollout_health import SiteEvidence, build_health
from paxos.fleet.rollout_plan import ObservedRollout

POLL_INTERVAL_S: Final = 5.0
"""The seconds between two polls of a stage."""

POLL_INTERVAL_MIN_S: Final = 0.25
"""The shortest interval between polls. It follows a probe, and then doubles."""

SITES_PER_S_MAX: Final = 500
"""The average rate at which a driver reads sites. A large stage is therefore polled less often."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of one poll.

    Attributes:
        has_passed: Whether the next stage may start.
        failure: Why the rollout must stop, or empty.
        to_probe: The sites that have soaked, and need a probe now.
        delay_s: The seconds until the next poll.
    """

    has_passed: bool = False
    failure: str = ""
    to_probe: tuple[str, ...] = ()
    delay_s: float = 0.0


@dataclass(slots=True)
class _Soak:
    """The progress of a site that has been ready without interruption."""

    changed: int
    since: float
    probe: int = 0
    probed_at: float = 0.0


class Gate:
    """The gate of a stage that has been written.

    Args:
        rollout: The rollout.
        now: The driver's monotonic time, in seconds.
    """

    def __init__(self, rollout: ObservedRollout, now: float) -> None:
        self._rollout = rollout
        self._deadline_s = max(rollout.plan.soak, DEADLINE_MIN_S)
        self._ready_by = now + self._deadline_s
        self._soaks: dict[str, _Soak] = {}
        # A site that has failed stays failed, or else one that keeps restarting could pass.
        self._failed: dict[str, SiteEvidence] = {}
        self._silent: list[str] = []  # the failed sites that did not answer
        self._restarting: list[str] = []  # those whose program kept restarting

    def record_probe(self, sites: Iterable[str], revision: int, now: float) -> None:
        """Record that a probe was written to the sites at ``revision``."""
        for site in sites:
            self._soaks[site].probe, self._soaks[site].probed_at = revision, now

    def judge(self, sites: Mapping[str, SiteEvidence], began: float, now: float) -> Verdict:
        """Judge the evidence that was read between the times ``began`` and ``now``."""
        plan = self._rollout.plan
        passed_count = 0
        to_probe = []
        delay_s = POLL_INTERVAL_S
        for site, evidence in sites.items():
            if site in self._failed:
                continue
            if self._is_acknowledged(evidence):
                passed_count += 1
            elif (soak := self._update_soak(site, evidence, began, now)) is None:
                continue
            elif plan.soak and began < soak.since + plan.soak:
                delay_s = min(delay_s, max(POLL_INTERVAL_MIN_S, soak.since + plan.soak - now))
            elif not plan.needs_answer(site):
                passed_count += 1
            elif soak.probe and evidence.has_answered(soak.probe):
                if evidence.uptime >= plan.soak:
                    passed_count += 1
                else:
                    self._restart_soak(site, evidence, now)
            elif not soak.probe or not evidence.probe:  # `Fleet.forget` deletes a probe
                to_probe.append(site)
                delay_s = min(delay_s, POLL_INTERVAL_MIN_S)
            elif began < soak.probed_at + self._deadline_s:
                delay_s = min(delay_s, max(POLL_INTERVAL_MIN_S, now - soak.probed_at))
            else:
                self._failed[site] = evidence
                self._silent.append(site)
        tolerated_count = int(round(plan.tolerate * len(sites), 6))  # 0.29 * 100 is below 29
        if len(self._failed) > tolerated_count:
            return Verdict(
                failure=build_health(self._failed, self._silent, self._restarting).told()
            )
        has_evidence = passed_count or len(self._failed) == len(sites)
        if has_evidence and len(sites) - passed_count <= tolerated_count:
            return Verdict(has_passed=True)
        return Verdict(to_probe=tuple(to_probe), delay_s=max(delay_s, len(sites) / SITES_PER_S_MAX))

    def _restart_soak(self, site: str, evidence: SiteEvidence, now: float) -> None:
        """Soak a site again from its program's restart, or fail it if that was too late."""
        started_at = now - evidence.uptime
        if started_at < self._ready_by:
            self._soaks[site] = _Soak(evidence.changed, started_at)
        else:
            self._failed[site] = evidence
            self._restarting.append(site)

    def _is_acknowledged(self, evidence: SiteEvidence) -> bool:
        """Return True if the site had the change, and was bad, at an operator's last resume."""
        known = self._rollout.state.known
        has_change = not (evidence.is_lacking or evidence.is_drifting)
        return has_change and 0 < evidence.bad <= known and evidence.changed <= known

    def _update_soak(
        self, site: str, evidence: SiteEvidence, began: float, now: float
    ) -> _Soak | None:
        """Return the site's progress, or None if it is not ready. Record it if it has failed."""
        is_ready = not (evidence.bad or evidence.is_lacking or evidence.is_drifting)
        if is_ready:
            soak = self._soaks.setdefault(site, _Soak(evidence.changed, now))
            if soak.changed == evidence.changed:
                return soak
            # Another client has rewritten a key, which may have had another value meanwhile.
            if soak.since >= self._ready_by:
                self._failed[site] = replace(evidence, is_lacking=True)
        elif began >= self._ready_by:
            self._failed[site] = evidence
        # A site that was bad before the change gets time to recover: the change may be its fix.
        elif evidence.bad > max(evidence.changed, self._rollout.created):
            # Its edge's report of the change may only be on its way, so that is no finding yet.
            self._failed[site] = replace(evidence, is_lacking=not evidence.changed)
        self._soaks.pop(site, None)
        return None

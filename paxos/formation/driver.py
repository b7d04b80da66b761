"""The loop that runs the formation rules: probe the peers, decide, and ask the leader."""

from __future__ import annotations

from collections.abc import Callable

import trio

from paxos.client.admin.requests import AdminRefused, send_to_leader
from paxos.connect import TransportFor
from paxos.core.messages import Reconfigure
from paxos.errors import NoReplicaReachable, OutcomeUnknown
from paxos.formation import probes
from paxos.formation.messages import ClusterView
from paxos.formation.steps import Propose, Step, Wait
from paxos.formation.survey import Survey
from paxos.logging.setup import logger
from paxos.support.exception_groups import unwrap_groups

PROBE_INTERVAL_MIN_S = 0.05
PROBE_INTERVAL_MAX_S = 0.5
"""The interval between rounds of probes doubles up to this. Then an idle node checks its view."""

MEMBERSHIP_CHANGE_TIMEOUT_S = 10.0
"""The timeout of a membership change, after which the node probes again and plans anew."""

WAIT_LOGGING_DELAY_S = 2.0
"""A wait is logged once it has lasted this long. Shorter ones are part of every start."""

WAIT_LOGGING_INTERVAL_S = 30.0
"""An unchanged reason to wait is logged again at this interval."""


class FormationDriver:
    """Runs the steps of the rules that need the network.

    Attributes:
        reason: Why the node is waiting, or empty if it is not.
    """

    def __init__(self, transport_for: TransportFor) -> None:
        self._transport_for = transport_for
        self._log = logger()
        self._last_logged = ("", 0.0)  # the last reason in the log, and when it was written
        self.reason = "looking for its peers"

    async def next_step[View: ClusterView | None](
        self,
        rules: Survey[View],
        cluster: str,
        on_wait: Callable[[Wait], None],
        own_view: Callable[[], View],
    ) -> Step:
        """Probe, wait and make membership changes, until another kind of step is due.

        Args:
            rules: The rules.
            cluster: The ID of the node's cluster, if it has one.
            on_wait: Called after each round of probes that leads to no step.
            own_view: Returns the node's view, or None for rules whose log is not open.
        """
        self._last_logged = ("", trio.current_time())
        in_flight: set[str] = set()
        probes_done = trio.Event()

        async def probe_peer(url: str, view: View) -> None:
            epoch = rules.epoch
            response = await probes.probe(url, self._transport_for, rules.probe_for(url, view))
            rules.record_response(url, epoch, response)
            in_flight.remove(url)
            if not in_flight:
                probes_done.set()

        pause_s = PROBE_INTERVAL_MIN_S
        with unwrap_groups():
            async with trio.open_nursery() as nursery:
                while True:
                    probes_done = trio.Event()
                    deadline = trio.current_time() + pause_s
                    view = own_view()
                    for url in rules.urls_to_probe(trio.current_time(), view):
                        if url not in in_flight:
                            in_flight.add(url)
                            nursery.start_soon(probe_peer, url, view)
                    with trio.move_on_at(deadline):
                        await probes_done.wait()
                    step = rules.decide(trio.current_time(), own_view())
                    if isinstance(step, Propose):
                        step = await self._propose(step, cluster) or step
                        rules.forget_leader()
                    if isinstance(step, Propose):
                        pause_s = PROBE_INTERVAL_MIN_S
                    elif isinstance(step, Wait):
                        self.log_wait(step)
                        on_wait(step)
                        await trio.sleep_until(deadline)
                        pause_s = min(2 * pause_s, PROBE_INTERVAL_MAX_S)
                    else:
                        nursery.cancel_scope.cancel()
                        return step

    async def _propose(self, step: Propose, cluster: str) -> Wait | None:
        request = Reconfigure(1, step.configuration)
        try:
            await send_to_leader(
                [step.url],
                self._transport_for,
                request,
                cluster=cluster,
                timeout=MEMBERSHIP_CHANGE_TIMEOUT_S,
            )
        except (AdminRefused, NoReplicaReachable, OutcomeUnknown) as error:
            return Wait(f"cannot {step.text}: {error.reason}")
        self._log.info(
            "membership changed",
            code="membership_changed",
            what=step.text,
            version=step.configuration.version,
        )
        return None

    def log_wait(self, step: Wait) -> None:
        """Publish the reason to wait, and log it if it lasts."""
        reason = self.reason = step.reason
        last_reason, since = self._last_logged
        now = trio.current_time()
        pause_s = WAIT_LOGGING_INTERVAL_S if reason == last_reason else WAIT_LOGGING_DELAY_S
        if not reason or (step.may_serve and reason == last_reason):
            self._last_logged = (reason, now)
        elif now - since >= pause_s:
            self._last_logged = (reason, now)
            self._log.warning("waiting", code="waiting", why=reason)

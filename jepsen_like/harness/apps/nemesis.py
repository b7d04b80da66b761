"""The injection of a plan's faults, while the test is inside ``World.faults``."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import partial

from jepsen_like.harness.apps.plan import LOST_LEASE, STALE_READ, Fault, Workload
from jepsen_like.harness.apps.timeline import Timeline
from jepsen_like.world.network import Channel, Outage
from jepsen_like.world.process import Process
from jepsen_like.world.simulation import Simulation

TEST_PROCESS = "test"
"""The process that runs the test function. Its links have faults, but it is never killed."""


@dataclass
class Injected:
    """A fault that has begun. ``victims`` are the processes that it has killed."""

    fault: Fault
    target: str
    start_s: float
    stop_s: float
    outage: Outage | None
    victims: Sequence[Process] = ()
    is_over: bool = False
    stale_reads: int = 0

    @property
    def effects(self) -> int:
        """How many processes, reads, frames and connections it has affected."""
        on_network = 0 if self.outage is None else self.outage.effects
        return len(self.victims) + self.stale_reads + on_network


class Nemesis:
    """Counts requests, and injects the faults that are due.

    Args:
        simulation: The run.
        faults: The plan's faults.
        timeline: Records them.
        node_hosts: The names of the processes that run a node. It may grow.

    Attributes:
        request_count: The requests that were sent while it was active.
    """

    def __init__(
        self,
        simulation: Simulation,
        faults: Sequence[Fault],
        timeline: Timeline,
        node_hosts: Collection[str],
    ) -> None:
        self.request_count = 0
        self._bounded_read_count = self._report_count = 0
        self.injected: list[Injected] = []
        self.is_active = False
        self._first_request_at = 0.0
        self._simulation, self._timeline = simulation, timeline
        self._faults, self._node_hosts = faults, node_hosts

    @property
    def workload(self) -> Workload:
        """What was sent while it was active."""
        return Workload(self.request_count, self._bounded_read_count, self._report_count)

    def on_request(self, sender: str, receiver: str) -> None:
        """Count a request that has just been sent."""
        if self.is_active:
            if not self.request_count:
                self._first_request_at = self._simulation.now
            for fault in self._faults:
                if fault.request == self.request_count and fault.kind != LOST_LEASE:
                    inject = partial(self._inject, fault, sender, receiver)
                    self._simulation.timers.call_later(fault.after_s, inject)
            self.request_count += 1

    def on_bounded_read(self) -> Injected | None:
        """Count an answered read with ``max_age``. Return the fault that makes it stale."""
        self._bounded_read_count += self.is_active
        ongoing = (each for each in self.injected if not each.is_over)
        return next((each for each in ongoing if each.fault.kind == STALE_READ), None)

    def on_report(self, channel: Channel, task: str) -> None:
        """Count the report of a completed task, which has just been sent and may now get lost."""
        if not self.is_active or channel.own_host == TEST_PROCESS:
            return
        number, self._report_count = self._report_count, self._report_count + 1
        for fault in self._faults:
            if (fault.kind, fault.request) == (LOST_LEASE, number):
                self._timeline.add(channel.own_host, f"has run the task {task}")
                channel.reset()
                channel.peer.reset()
                self._inject(fault._replace(target="sender"), channel.own_host, channel.own_host)
                return

    def pin(self, injected: Injected) -> Fault:
        """Return a fault with the same time and target, which no other fault can shift."""
        if injected.fault.kind == LOST_LEASE:
            return injected.fault  # no time would fall between the task's end and its report
        target = "nodes" if injected.fault.target == "nodes" else injected.target
        after_s = injected.start_s - self._first_request_at
        return injected.fault._replace(request=0, after_s=after_s, target=target)

    def heal(self) -> None:
        """End all faults, and inject no more."""
        self.is_active = False
        for injected in self.injected:
            self._end(injected)

    def _inject(self, fault: Fault, sender: str, receiver: str) -> None:
        simulation = self._simulation
        if not self.is_active or not (hosts := self._select_hosts(fault, sender, receiver)):
            return
        text, outage = self._make_outage(fault, hosts)
        victims = [simulation.process(host) for host in hosts if fault.kind in _KILLS]
        now = simulation.now
        injected = Injected(fault, ", ".join(hosts), now, now + fault.seconds, outage, victims)
        self.injected.append(injected)
        self._timeline.add("fault", f"{text} for {fault.seconds:g} s", is_fault=True)
        if outage is not None:
            simulation.network.begin(outage)
        for process in victims:
            process.kill(is_power_cut=fault.kind == "power cut")
        simulation.timers.call_later(fault.seconds, partial(self._end, injected))

    def _select_hosts(self, fault: Fault, sender: str, receiver: str) -> list[str]:
        if fault.kind == STALE_READ:
            return ["every read with max_age"]
        hosts = [process.name for process in self._simulation.processes if not process.is_dead]
        if fault.kind in _KILLS:
            hosts = [host for host in hosts if host != TEST_PROCESS]
        if fault.target == "nodes" or fault.kind == "partition":
            hosts = [host for host in hosts if host in self._node_hosts or not self._node_hosts]
            hosts = [host for host in hosts if host != TEST_PROCESS]
        if fault.target == "nodes":
            return hosts
        if isinstance(fault.target, int):
            return hosts and [hosts[fault.target % len(hosts)]]
        by_role = {"sender": (sender, receiver), "receiver": (receiver, sender)}
        choices = by_role.get(fault.target, (fault.target,))
        return [host for host in choices if host in hosts][:1]

    def _make_outage(self, fault: Fault, hosts: Sequence[str]) -> tuple[str, Outage | None]:
        """Return the description of a fault, and what it does to the network."""
        names = ", ".join(hosts)
        affects: Callable[[str, str], bool]
        match fault.kind:
            case "kill":
                return f"{names} is killed, and stays down", None
            case "lost lease":
                return f"{names} is killed before its report, loses its lease, and stays down", None
            case "stale read":
                return f"{names} gets stale answers", None
            case "power cut":  # the other side gets no reset, and must find out by a timeout
                return f"a power cut stops {names}", Outage(_touches(hosts))
            case "disconnect":
                text = f"the connections of {names} are reset and refused"
                return text, Outage(_touches(hosts), resets=True)
            case "partition":
                peers = set(self._node_hosts) or {each.name for each in self._simulation.processes}
                peers.discard(TEST_PROCESS)

                def affects(source: str, target: str) -> bool:
                    return names in (source, target) and source in peers and target in peers

                return f"{names} is cut off from its peers", Outage(affects)
        affects = {
            "from": lambda source, _: source == names,
            "to": lambda _, target: target == names,
        }.get(fault.direction, _touches(hosts))
        return f"messages {fault.direction} {names} are delayed", Outage(affects)

    def _end(self, injected: Injected) -> None:
        if injected.is_over:
            return
        injected.is_over, injected.stop_s = True, self._simulation.now
        if injected.outage is not None:
            self._simulation.network.end(injected.outage)
        recovery = "is fresh again" if injected.fault.kind == STALE_READ else "is reachable again"
        outcome = "restarts" if injected.victims else recovery
        reason = "" if self.is_active else ", because the block of faults has ended"
        self._timeline.add("fault", f"{injected.target} {outcome}{reason}", is_fault=True)
        for process in injected.victims:
            self._simulation.restart(process.name)


_KILLS = ("kill", "power cut", LOST_LEASE)


def _touches(hosts: Collection[str]) -> Callable[[str, str], bool]:
    return lambda source, target: source in hosts or target in hosts

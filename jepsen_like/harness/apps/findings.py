"""What passing runs can hide: too little coverage, and state that is shared or not shared."""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Iterator
from types import CodeType

from jepsen_like.harness.apps.nemesis import TEST_PROCESS
from jepsen_like.harness.apps.run import AppRun
from jepsen_like.harness.run import Tally

_CONTAINERS = (list, dict, set, deque, Counter, defaultdict)
_ROUTES_MAX = 5  # a path may contain an ID, and so differ in each request


class Coverage:
    """What all runs of a test have exercised.

    Attributes:
        request_count: The most requests that a run has made in ``World.faults``.
    """

    def __init__(self) -> None:
        self.tally = Tally()
        self.request_count = 0
        self._statuses: Counter[int] = Counter()
        self._statuses_under_faults: Counter[int] = Counter()
        self._answered: set[str] = set()
        self._failed_without_faults: dict[str, int] = {}
        self._has_servers = self._has_nodes = False

    def add(self, run: AppRun) -> None:
        """Add a run that has passed."""
        self.tally.add(run.tally)
        self.request_count = max(self.request_count, run.nemesis.request_count)
        self._statuses += run.balancer.statuses
        self._statuses_under_faults += run.balancer.statuses_under_faults
        self._answered |= run.balancer.answered
        if not run.nemesis.injected:
            self._failed_without_faults |= run.balancer.failed
        self._has_servers |= bool(run.balancer.services)
        self._has_nodes |= bool(run.nodes.hosts)

    def find_gaps(self, *, has_faults: bool) -> list[str]:
        """Return the reasons why the runs prove too little."""
        gaps, tally = [], self.tally
        if self._has_nodes and not tally.commands:
            gaps.append("no command completed")
        elif self._has_nodes and tally.refusals == tally.commands:
            gaps.append(f"the state machines rejected all {tally.commands} commands")
        statuses = self._statuses_under_faults or self._statuses
        # A conflict is what a workload may be meant to get. A typo in a path gets another status.
        if self._has_servers and not any(each < 400 or each == 409 for each in statuses):
            place = " under faults" if self._statuses_under_faults else ""
            listed = ", ".join(map(str, sorted(statuses))) or "none"
            gaps.append(f"no HTTP request succeeded{place}; the statuses were: {listed}")
        gaps += [
            f"{route} never succeeded, and gave the status {status} even without a fault. If that"
            " is intended, send the request outside `async with world.faults():`"
            for route, status in self._failed_without_faults.items()
            if route not in self._answered
        ][:_ROUTES_MAX]
        if has_faults and not self.request_count:
            gaps.append(
                "no request was sent inside `async with world.faults():`. Put the workload into"
                " that block, and await it there"
            )
        elif has_faults and not tally.effects:
            gaps.append("no fault had an effect; run more examples")
        elif not self._has_nodes and not tally.deliveries:
            gaps.append("no process sent a message")
        return gaps


def describe_sharing(run: AppRun) -> Iterator[str]:
    """Yield a warning for each lock or service object that the test gave to several processes."""
    holders: dict[int, dict[str, object]] = defaultdict(dict)
    for process in run.lives:
        for each in process.data.hazards:
            holders[id(each)][process.name] = each
    for objects in holders.values():
        if len(objects.keys() - {TEST_PROCESS}) > 1:
            kind = type(next(iter(objects.values())))
            yield (
                f"{', '.join(objects)} share one {kind.__qualname__} of {kind.__module__}, with any"
                " lock or cache that it uses. Real processes would not, so the test may pass"
                " wrongly. Create it in the function that each process runs. If it is a fake of an"
                " outside service, define its class inside the test, or in one of shared_modules="
            )


def describe_fresh_reads(run: AppRun) -> Iterator[str]:
    """Yield a warning for each state machine that has kept a read from being stale."""
    for name in run.past.instances:
        yield (
            f"stale reads were not tested, because the state machine {name!r} is an instance, of"
            " which no second one can be made. Pass its factory to open_node"
        )


def describe_unseen_writes(run: AppRun, test: CodeType) -> Iterator[str]:
    """Yield a warning for each global that the test names, but only other processes have filled."""
    own_modules = run.process(TEST_PROCESS).data.modules
    for module_name, module in own_modules.items():
        for name in test.co_names:
            value = vars(module).get(name)
            if type(value) in _CONTAINERS and not value:
                copies = (each.data.modules.get(module_name) for each in run.lives)
                if any(each is not None and vars(each).get(name) for each in copies):
                    yield (
                        f"the test's {module_name}.{name} stayed empty, because every process"
                        " fills its own copy. To observe it, make it a variable of the test"
                        " function, or move it to one of shared_modules="
                    )

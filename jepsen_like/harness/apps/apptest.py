"""``app_test``, which runs a test function with many seeds, and shrinks its first failure."""

from __future__ import annotations

import gc
import inspect
import os
import secrets
import shlex
import sys
import time
from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import wraps
from typing import Any, get_args, overload

from jepsen_like.harness import cluster_warnings, failure_text
from jepsen_like.harness.apps import findings, report, shrinking
from jepsen_like.harness.apps.modules import ModuleIsolation
from jepsen_like.harness.apps.plan import (
    FAULTS,
    Plan,
    Workload,
    decode_token,
    draw_plan,
    encode_token,
)
from jepsen_like.harness.apps.progress import Progress
from jepsen_like.harness.apps.run import AppRun, Backend, Setup
from jepsen_like.harness.apps.transfer import Transfer
from jepsen_like.harness.apps.world import World
from jepsen_like.harness.options import TEST_ATTRIBUTE_NAME, Options
from jepsen_like.harness.run import Tally
from jepsen_like.harness.verdicts import ApplicationFailed, InsufficientCoverage
from jepsen_like.sim.rng import stream
from paxos.cluster.machines import MachineFactory
from paxos.support import simulation
from paxos.testing.storage_fixtures import MemoryFixture, StorageFixture

TestFunction = Callable[..., Awaitable[object]]

EXAMPLES = 200
"""The default number of seeds. It rarely misses a bug that one seed in forty reveals."""


@overload
def app_test(function: TestFunction, /) -> Callable[..., None]: ...


@overload
def app_test(
    *,
    machines: Mapping[str, MachineFactory] | None = None,
    backend: Backend = "asyncio",
    faults: Collection[str] = FAULTS,
    examples: int = EXAMPLES,
    timeout: float = 600,
    shared_modules: Collection[str] = (),
    storage: Callable[[], StorageFixture] = MemoryFixture,
) -> Callable[[TestFunction], Callable[..., None]]: ...


def app_test(
    function: TestFunction | None = None,
    /,
    *,
    machines: Mapping[str, MachineFactory] | None = None,
    backend: Backend = "asyncio",
    faults: Collection[str] = FAULTS,
    examples: int = EXAMPLES,
    timeout: float = 600,
    shared_modules: Collection[str] = (),
    storage: Callable[[], StorageFixture] = MemoryFixture,
) -> Any:
    """Turn an async function into a test of a whole application, with real nodes and faults.

    The function runs once for each seed, on virtual time. Its parameter ``world`` is a ``World``,
    and any others are pytest's fixtures::

        @app_test
        async def test_last_item_is_sold_once(world):
            web = await world.serve(app)
            await web.post("/stock/tea?count=1")
            async with world.faults():
                await asyncio.gather(buy(web, "ann"), buy(web, "bob"))
            assert len((await web.get("/orders")).json()) == 1

    Here, ``open_node`` and ``open_client`` ignore their URLs, directories, certificates and
    archive. ``near=2`` names the second node, and any other URL the last one. Fixtures are set up
    once for all runs.

    **What is simulated.** Clocks, sleeps and timeouts are virtual, and start on 2030-01-01.
    ``random``, ``secrets``, ``uuid4`` and ``os.urandom`` follow the seed. ``print`` and ``logging``
    go to the timeline. ``def`` routes, ``to_thread`` and executors use real threads, of which only
    one runs at a time, until it ends or waits without a timeout for a ``Future`` or an ``Event``. A
    ``def`` task runs without interruption. A call that blocks the thread, such as a contended
    ``threading.Lock``, fails the test after 20 s of real time. A killed asyncio process runs no
    more code. Under trio, its ``finally`` blocks run, but nothing that they send arrives.

    **A pass says nothing about these:**

    - Races between the threads of one process, because they take turns.
    - Whether a process pool can pickle its jobs, and the ``initializer`` and ``max_workers`` of a
      pool that was created before the test began.
    - State that a library keeps in its own globals, such as an in-memory cache. All instances share
      it.
    - The formation of a cluster, ``shared=True`` handovers, TLS, ACL identities, archives and
      edges.
    - Sockets, threads, clocks and randomness of compiled code, such as NumPy's ``default_rng()``.
    - A rolling deployment. To run old and new code side by side, let the function that creates the
      application choose by ``world.process_name``.

    **Failures** are shrunk to the fewest faults that the search finds in 20 s of CPU time. The
    report says so if that time ran out, or if a second run went another way, for example because
    your code iterates over a set. The test raises ``InsufficientCoverage`` if no request was sent
    under faults, no fault had an effect, no command succeeded, or every HTTP request there failed.
    So it does if a path gives only statuses from 500 on even without a fault, because a route that
    always hangs would otherwise pass.

    Args:
        function: The test, if the decorator has no arguments.
        machines: For an application that only opens clients, the state machine factories by name.
            The world then runs three nodes with these and the built-in state machines.
        backend: The library of the test and its processes, "asyncio" or "trio".
        faults: The fault types to inject: "delay", "disconnect", "partition", "kill", "power cut",
            "stale read", "lost lease".
        examples: The number of seeds to run.
        timeout: The virtual seconds after which a run fails.
        shared_modules: The names of modules or packages that all processes and runs share, such as
            a fake of an outside service. Of your other modules, each process has its own copy.
        storage: Creates the disk of each node, as for ``paxos.testing.storage_suite``.

    Raises:
        ValueError: An argument is out of range, or a fault type is unknown.
        TypeError: The function is not async, or has no parameter ``world``.
    """
    if backend not in get_args(Backend):
        raise ValueError(f'backend must be "asyncio" or "trio", not {backend!r}')
    for name, names in (("faults", faults), ("shared_modules", shared_modules)):
        if isinstance(names, str):
            raise TypeError(f"{name} must be a list of names, such as [{names!r}]")
    for fault in faults:
        if fault not in FAULTS:
            raise ValueError(f"unknown fault {fault!r}; choose from: {', '.join(FAULTS)}")
    if examples < 1 or not timeout > 0:
        raise ValueError(f"examples and timeout must be positive, not {examples} and {timeout}")
    _check_machines(machines or {})

    def make_setup() -> Setup:
        return Setup(backend, machines, storage, timeout, ModuleIsolation(shared_modules))

    def decorate(function: TestFunction) -> Callable[..., None]:
        is_async = inspect.iscoroutinefunction(function)
        if not is_async or "world" not in (parameters := inspect.signature(function).parameters):
            raise TypeError(
                "app_test decorates a function like `async def test_orders(world)`, and takes only"
                f" keyword arguments; got {function!r}"
            )
        test = AppTest(function, make_setup, [each for each in FAULTS if each in faults], examples)
        signature = inspect.Signature([p for name, p in parameters.items() if name != "world"])

        @wraps(function)
        def run_test(*arguments: Any, **keywords: Any) -> None:
            __tracebackhide__ = True
            test.run(signature.bind_partial(*arguments, **keywords).arguments)  # without mocks

        vars(run_test).update({"__signature__": signature, TEST_ATTRIBUTE_NAME: test})
        return run_test

    return decorate if function is None else decorate(function)


def _check_machines(machines: object) -> None:
    if not (isinstance(machines, Mapping) and all(map(callable, machines.values()))):
        raise TypeError('machines must hold factories by name, as in machines={"shop": machine}')


class AppTest:
    """The search of one test function.

    Attributes:
        options: The seed, replay, report and budget options. The pytest plugin sets them.
        tally: Statistics of the last ``run``.
    """

    def __init__(
        self,
        function: TestFunction,
        make_setup: Callable[[], Setup],
        faults: list[str],
        examples: int,
    ) -> None:
        self.options = Options()
        self.tally = Tally()
        self._function, self._make_setup = function, make_setup
        self._name = function.__name__
        self._faults, self._examples = faults, examples

    def run(self, arguments: Mapping[str, Any]) -> None:
        """Run the seeds, or replay the run in ``options``.

        Raises:
            PropertyViolated: A run has failed. The message is the failure report.
            InsufficientCoverage: No run has failed, but they have exercised too little.
        """
        __tracebackhide__ = True
        if simulation.current() is not None:
            raise RuntimeError(
                f"{self._name} was called by a simulated process, which imports your modules"
                ' again: call it under `if __name__ == "__main__":`, or let pytest call it'
            )
        self._setup, self._arguments = self._make_setup(), arguments
        if self.options.replay:
            self._replay(*decode_token(self.options.replay))
        else:
            self._search()

    def _execute(
        self, plan: Plan, *, is_verbose: bool = False, shows_output: bool = False
    ) -> AppRun:
        run = AppRun(self._setup, plan, is_verbose=is_verbose)

        async def test() -> None:
            transfer = Transfer(self._setup.isolation.originals)
            arguments = {name: transfer(each) for name, each in self._arguments.items()}
            function = transfer(self._function)
            if next(iter(inspect.signature(function).parameters)) == "world":
                await function(World(run), **arguments)  # ``mock.patch`` appends its arguments
            else:
                await function(**arguments, world=World(run))

        run.execute(test, shows_output=shows_output)
        gc.collect(1)  # the run's objects are young, because the collector was off
        if run.error is not None and _ends_the_session(error := report.unwrap(run.error)):
            raise error
        return run

    def _search(self) -> None:
        __tracebackhide__ = True
        budget, coverage = self.options.budget, findings.Coverage()
        deadline = time.monotonic() + (budget.seconds or float("inf"))
        base = secrets.randbits(32) if self.options.seed is None else self.options.seed
        seeds, warnings = stream(base, "seeds"), dict[str, None]()
        workload = Workload()  # the most of any run without faults, such as the first
        self.tally = coverage.tally
        code = inspect.unwrap(self._function).__code__
        examples = budget.examples or self._examples
        progress = Progress(self._name, examples, budget.seconds, self.options.show_progress)
        for number in range(1, examples + 1):
            run = self._execute(draw_plan(seeds.getrandbits(32), self._faults, workload))
            if run.error is not None:
                progress.report_failure(number)
                raise self._shrink_and_report(run, number)
            coverage.add(run)
            if not run.nemesis.injected:
                workload = Workload(*map(max, workload, run.nemesis.workload))
            texts = (*findings.describe_sharing(run), *findings.describe_unseen_writes(run, code))
            warnings |= dict.fromkeys((*texts, *findings.describe_fresh_reads(run)))
            progress.update(number)
            if time.monotonic() > deadline:
                break
        for text in warnings:
            cluster_warnings.warn(text, code.co_filename, code.co_firstlineno)
        if gaps := coverage.find_gaps(has_faults=bool(self._faults)):
            text = failure_text.format_inconclusive(self._name, gaps, coverage.tally)
            raise InsufficientCoverage(text)

    def _shrink_and_report(self, run: AppRun, search_runs: int) -> ApplicationFailed:
        if run.was_blocked:  # each further run would take as long
            return self._make_error(run, [])
        failure, remarks = report.identify_failure(run), []
        run, shrink_runs, is_complete = shrinking.shrink(run, self._execute)
        if not is_complete:
            remarks.append(
                f"Shrinking ran out of time after {shrinking.TIME_LIMIT_S:g} s, so the failure may"
                " need fewer faults."
            )
        again = self._execute(run.plan, is_verbose=True)
        if (again.digest, report.identify_failure(again)) == (run.digest, failure):
            run = again
        else:
            remarks.append(
                "The replay differs: a second run with this seed went another way. The application"
                " depends on something that the world does not simulate, such as a file, a shared"
                " module, a library's global state, or the order of a set of objects."
            )
        remarks.append(f"(found in {search_runs} runs, shrunk in {shrink_runs} more)")
        return self._make_error(run, remarks)

    def _replay(self, plan: Plan, digest: str) -> None:
        __tracebackhide__ = True
        run = self._execute(plan, is_verbose=True, shows_output=True)
        self.tally, remarks = run.tally, []
        if run.digest != digest:
            remarks.append(
                f"The replay differs from the recorded run, whose digest was {digest}. That is"
                " expected if the code or a library has changed. The faults then strike other"
                " requests, so confirm a fix by running the test without --paxos-replay. With"
                " unchanged code, sort any set of strings that it iterates over, because Python"
                " orders such a set differently in each process."
            )
        if run.error is not None:
            raise self._make_error(run, remarks)
        code = inspect.unwrap(self._function).__code__
        for text in remarks:  # pytest hides the output of a test that passes
            cluster_warnings.warn(text, code.co_filename, code.co_firstlineno)
        parts = [f"{self._name} passes in this run.", report.format_timeline(run)]
        sys.stdout.write("\n\n".join(parts) + "\n")

    def _make_error(self, run: AppRun, remarks: list[str]) -> ApplicationFailed:
        # pytest sets this variable to the current test ID, followed by the phase.
        current = os.environ.get("PYTEST_CURRENT_TEST", "TEST").rpartition(" (")[0]
        test = self.options.test or current or "TEST"
        replay = f"pytest {shlex.quote(test)} --paxos-replay {encode_token(run.plan, run.digest)}"
        if self.options.report is not None:
            title = self.options.test or self._name
            remarks = [
                f"Report: {report.write_page(self.options.report, title, run, replay)}",
                *remarks,
            ]
        return ApplicationFailed(report.format_failure(self._name, run, replay, remarks))


def _ends_the_session(error: BaseException) -> bool:
    """Return whether an error is no failure of the run, like Ctrl-C or ``pytest.skip``."""
    return isinstance(error, KeyboardInterrupt) or type(error).__name__ in (
        *("Skipped", "XFailed", "Exit", "SkipTest", "BdbQuit"),
    )

"""A life-cycle run: one or more lives, each a new chain that goes through a script of events."""

from __future__ import annotations

import logging
import random
import shutil
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, closing
from itertools import cycle, pairwise, takewhile
from pathlib import Path

import paxos
from jepsen_like.life.audit import audit
from jepsen_like.life.chain import Chain
from jepsen_like.life.events import ENDINGS, EVENTS, ROUTINE
from jepsen_like.life.ledger import Ledger
from jepsen_like.life.processes import Library
from jepsen_like.life.results import Finding, Life
from jepsen_like.life.schedule import UPGRADE, Pair, endless_script, next_script
from jepsen_like.life.traffic import Traffic
from jepsen_like.life.world import World
from jepsen_like.live.reaper import Reaper
from jepsen_like.live.recorder import Clock, Recorder
from jepsen_like.outcome import Violation
from jepsen_like.report.facts import Band


class Run:
    """The lives of one run. Close it to stop its processes.

    Args:
        directory: An existing, absolute directory for the history and for each life's files.
        seed: Determines the events' choices, but not their timing.
        wheel: The release that a life with an upgrade starts on.
        timeout_s: How long work may take before it counts as stuck.
        show: Prints a line of progress.
    """

    def __init__(
        self,
        directory: Path,
        seed: int,
        wheel: Path | None,
        timeout_s: float,
        show: Callable[[str], None],
    ) -> None:
        self._directory = directory
        self._seed = seed
        self._timeout_s = timeout_s
        self._show = show
        self._clock = Clock()
        self.lives: list[Life] = []
        with ExitStack() as stack:
            self.recorder = Recorder(directory / "history.jsonl", self._clock)
            stack.callback(self.recorder.close)
            # The tills warn of each restore, which would bury the violations.
            logger, handler = (
                logging.getLogger("paxos"),
                logging.FileHandler(directory / "tills.log"),
            )
            logger.addHandler(stack.enter_context(closing(handler)))
            stack.callback(logger.removeHandler, handler)
            reaper = stack.enter_context(Reaper())
            self._library = stack.enter_context(closing(Library(directory, reaper)))
            self._release = stack.enter_context(closing(Library(directory, reaper, wheel)))
            self._resources = stack.pop_all()

    def close(self) -> None:
        """Stop all processes, and close the history."""
        self._resources.close()

    def play(self, script: Sequence[str]) -> Life:
        """Take one chain through these events."""
        return self._live(script, has_upgrade=UPGRADE in script)

    def cover(self, pairs: Sequence[Pair], part: int) -> None:
        """Try every pair. If a violation ends a life, a new one continues with the next pair."""
        names = list(ROUTINE)
        first = (part - 1) % len(names)  # so that short parts have all routine events together
        routine = cycle(names[first:] + names[:first])
        while pairs:
            tried = set(pairwise(self.play(next_script(pairs, routine)).script))
            pairs = [pair for pair in pairs[1:] if pair not in tried]

    def repeat(self, events: Sequence[str], seconds: float) -> None:
        """Take one chain through these events in random orders, until the time is over."""
        script = endless_script(events, random.Random(self._seed))
        timed = takewhile(lambda _: self._clock.elapsed_s() < seconds, script)
        self._live(timed, has_upgrade=UPGRADE in events)

    def _live(self, script: Iterable[str], *, has_upgrade: bool) -> Life:
        life = Life(f"life-{len(self.lives) + 1}", self._seed + len(self.lives))
        life.start_s = self._clock.elapsed_s()
        self.lives.append(life)
        self._announce(f"{life.name} starts, with seed {life.seed}")

        def report(name: str, detail: str) -> None:
            if all((each.name, each.detail) != (name, detail) for each in life.findings):
                at = self._clock.elapsed_s()
                life.findings.append(Finding(name, detail, life.script[-2:], at))
                self._announce(f"VIOLATION: {name}: {detail}")

        directory, ledger = self._directory / life.name, Ledger()
        library = self._release if has_upgrade else self._library
        try:
            with closing(Chain(directory, library, self._library, self._timeout_s)) as chain:
                chain.bootstrap()
                with closing(Traffic(chain, ledger, self.recorder, life.seed)) as traffic:
                    world = World(chain, traffic, ledger, random.Random(life.seed), report)
                    self._apply_events(world, life, script)
        except Violation as violation:
            report(violation.name, str(violation))
        except paxos.PaxosError as error:
            report("a request of the operator failed", repr(error))
        finally:
            life.stop_s = self._clock.elapsed_s()
            life.sales = sum(sale.was_seen for sale in ledger.sales)
        if not life.findings:  # the data is large, and useful only for debugging
            shutil.rmtree(directory / "data")
        return life

    def _apply_events(self, world: World, life: Life, script: Iterable[str]) -> None:
        world.checkpoints.append(audit(world))
        previous = ""
        for event in script:
            self._announce(event)
            life.script.append(event)
            start_s = self._clock.elapsed_s()
            world.traffic.resume()
            EVENTS[event](world)
            # The previous release has known faults, so its events are judged after the upgrade.
            if world.chain.is_upgraded:
                checkpoint = audit(world)
                if previous in ENDINGS and previous != event:
                    ENDINGS[previous](world)
                    checkpoint = audit(world)
                world.checkpoints = [*world.checkpoints[-1:], checkpoint]
            else:
                world.chain.wait_until_healthy()
                world.checkpoints.clear()
            life.completed.append(Band(event, life.name, start_s, self._clock.elapsed_s(), 1))
            previous = event
        if previous in ENDINGS:
            ENDINGS[previous](world)
            audit(world)

    def _announce(self, text: str) -> None:
        self._show(f"{self._clock.elapsed_s():6.0f} s  {text}")

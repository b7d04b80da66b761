"""Keeps an edge's copy up to date, for as long as the cluster can be reached, and tries again.

It asks for all changes after the revision that the copy has, then waits until something changes, or
some seconds. Whom it asks is a replica, or a relay: another edge, which has them already. What a
relay says is shown at once, and checked with the cluster every minute; a relay that was wrong is
not asked again for a while. It owns that conversation. How a copy gets over a gap in history is
owned by ``loading``, how it is compared by ``checking``, and what it takes is decided by
``statemachines.config_copy.machine``.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from typing import NamedTuple

import trio

from paxos.client.client import Client
from paxos.core.state_machine import CommandFailed
from paxos.edge.conflicts import Rules, UploadResult
from paxos.edge.digest_check import fault_of
from paxos.edge.reporting import Reporter
from paxos.edge.resync import RateLimiter, Resynchronizer
from paxos.edge.staleness import CopyStaleness, elapsed
from paxos.edge.uploader import Uploader
from paxos.edge.upstream import Opening
from paxos.errors import OutcomeUnknown, RequestForbidden, RequestRefused, ResultTooLarge
from paxos.fleet.key_layout import own_prefix, site_of
from paxos.logging.setup import NodeLog
from statemachines.common.requests import AnswerInvalid
from statemachines.config_copy.machine import ANEW, CORRECTS, GOES_ON
from statemachines.config_copy.requests import (
    About,
    about_query,
    decode_about,
    decode_names,
    decode_since,
    names_query,
    since_query,
    take_command,
)
from statemachines.edge_config.client import (
    RevisionCompacted,
    RevisionInFuture,
    decode_failure,
)
from statemachines.edge_config.format import DEFAULT_LIMITS

MACHINE = "config"
"""The name of the configuration, in the cluster and at the edge."""

REFRESH_S = 5.0
"""How long an edge waits for a change before it asks again: its age stays about as low."""

FRESH_S = 1.0
"""How old a replica's state may be when an edge asks again without news. So one question of the
replica to the leader does for all the edges that ask it within this time."""

CHECK_S = 36.0
"""How often what came through a relay is compared with the cluster, a quarter more or less. So a
lie is found, and replaced, within a minute."""

DISTRUST_S = 3600.0
"""How long a relay that was wrong is not asked."""

REACH_S = 5.0
"""How long an edge waits for the first answer on a new link, before it says that there is none."""

QUIET_REVISIONS, QUIET_S = 1000, 60.0
"""So many revisions without a change in scope, and so much time, pass before the copy is told of
them: each telling is a write."""

REST_S = 10.0
"""How often a connection for writes is closed if nothing is written just then. All the edges have
theirs to one leader, which each costs as much memory as the one that it follows on."""

SCAN = DEFAULT_LIMITS.scan_max
"""Revisions that are looked at for one answer, at most."""

FORBIDDEN_S = 60.0
"""How long writes wait that the cluster's rights do not allow, before they are tried again."""

RETRY_MIN_S, RETRY_MAX_S = 0.5, 30.0
"""Pauses after a failure, doubled each time and spread, so that many edges do not come at once."""


class _Goal(NamedTuple):
    """A copy that has come to this revision has all that was acknowledged before ``asked_at``."""

    revision: int
    asked_at: int


class _RelayWrong(Exception):
    """What a relay said is not so; the text says in which way."""


class Follower:
    """Follows one cluster for one copy.

    Args:
        cluster: Connects to the replicas.
        relay: Connects to another edge that is to be followed; None to follow the replicas.
        scope: Prefixes of the keys that are followed.
        name: Of this edge, and of no other: names its own keys.
        local: A client of the edge's own replica.
        rate: How many bytes per second may be fetched.
        ages: Is told what the copy reflects.
        log: Is told when the cluster is lost and found.
        rng: Spreads what many edges do at the same time.
        rules: Decide on writes that come too late.
        tell: Is told what became of each write; see ``Uploader``.

    Attributes:
        copied: Set once the copy is of this scope, and was what the cluster had.
        replicas: URLs of replicas, as they were known last.
    """

    def __init__(
        self,
        cluster: Opening,
        relay: Opening | None,
        scope: Sequence[str],
        *,
        name: str,
        local: Client,
        rate: int,
        ages: CopyStaleness,
        log: NodeLog,
        rng: random.Random,
        rules: Rules,
        tell: Callable[[UploadResult], object],
    ) -> None:
        self._cluster = cluster
        self._relay = relay
        self._scope = tuple(scope)
        self._area = f"{own_prefix(site_of(scope))}{name}/"
        self._local = local
        self._budget = RateLimiter(rate)
        self._loader = Resynchronizer(MACHINE, self._scope, local, self._budget, log)
        self._ages = ages
        self._reporter = Reporter(local, MACHINE, self._scope, name, ages, log, rng)
        self._log = log
        self._rng = rng
        self._rules = rules
        self._tell = tell
        self.copied = trio.Event()
        self.replicas: tuple[str, ...] = ()
        self._through = 0  # as far as is known; the copy is told of quiet revisions at times
        self._told_at = trio.current_time()  # when the copy was told last
        self._moved = trio.Event()  # set when ``_through`` has changed
        self._changed = trio.Event()  # and when the copy has
        self._is_doubtful = False  # a relay was wrong: nothing of the copy counts
        self._relay_after = 0.0  # when a relay is asked again
        self._pause_s = RETRY_MIN_S
        self._reached = True  # as was told last

    async def run(self) -> None:
        """Follow for ever."""
        while True:
            try:
                await self._connect()
            except* _RelayWrong as errors:
                why = str(_first(errors))
                self._log.error("the relay was wrong: this edge follows the cluster", why=why)
                self._is_doubtful, self._pause_s = True, RETRY_MIN_S
                self._relay_after = trio.current_time() + DISTRUST_S
            except* (RequestRefused, OutcomeUnknown, CommandFailed, AnswerInvalid) as errors:
                if self._reached:
                    why = str(_first(errors))  # all say the same: there is no link
                    if errors.subgroup(RequestForbidden) and not self._has_whole_segments:
                        why += "; or end the scope with a slash: without, it takes in neighbours"
                    self._log.warning("cluster not reached: this edge goes on by itself", why=why)
                self._reached = False
            await trio.sleep(self._pause_s * (0.5 + self._rng.random()))
            self._pause_s = min(2 * self._pause_s, RETRY_MAX_S)

    @property
    def _has_whole_segments(self) -> bool:
        return all(prefix[-1:] in "/" for prefix in self._scope)

    async def _connect(self) -> None:
        """Find out which cluster it is, and follow that until something goes wrong."""
        async with AsyncExitStack() as clients:
            cluster = await clients.enter_async_context(self._cluster())
            # Writes go to the leader, and reads to any replica: each has a connection of its own.
            writer = await clients.enter_async_context(self._cluster())
            if await life_at(cluster) is not None:
                raise RequestRefused("this is an edge and no replica: reach the cluster via it")
            self.replicas = cluster.urls
            source = cluster
            is_relayed = self._relay is not None and trio.current_time() >= self._relay_after
            if self._relay is not None and is_relayed:
                source = await clients.enter_async_context(self._relay())
                if await life_at(source) != cluster.cluster:
                    raise RequestRefused("the relay has no copy of this cluster yet")
            present = decode_about((await self._local.read(MACHINE, about_query())).data).about
            there = About(cluster.cluster, self._scope, 0)
            if self._is_doubtful or present._replace(revision=0) != there:
                how = CORRECTS if self._is_doubtful else ANEW
                max_age = None if is_relayed else 0.0
                present = await self._loader.load(source, there, how, max_age=max_age)
                self._is_doubtful = False
            sender = Uploader(
                writer, self._local, MACHINE, self._area, self._log, self._rules, self._tell
            )
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._send, sender)
                nursery.start_soon(_rest, writer)
                nursery.start_soon(self._reporter.run, writer, lambda: self._changed)
                nursery.start_soon(self._follow, source, present, is_relayed)
                if is_relayed:
                    nursery.start_soon(self._check, cluster)

    async def _send(self, sender: Uploader) -> None:
        """Send up what is written here. Who may not write goes on following all the same."""
        while True:
            try:
                await sender.run()
            except RequestForbidden as error:
                self._log.warning("this site may not write: its writes wait", why=str(error))
                await trio.sleep(FORBIDDEN_S)

    async def _follow(self, source: Client, present: About, is_relayed: bool) -> None:
        self._through = present.revision
        # Any replica, with all that is acknowledged by then.
        max_age = first_age = None if is_relayed else 0.0
        due = -math.inf  # when to find out how the copy stands, though there may be no news
        goal: _Goal | None = None
        while True:
            asked_at, is_due = elapsed(), trio.current_time() >= due
            query = since_query(self._scope, self._through)
            try:
                if is_due:
                    answer = await source.read(MACHINE, query, max_age=max_age)
                    data = answer.data
                    if answer.age is not None:  # as the replica knew without asking others
                        asked_at = elapsed() - int(answer.age * 1e6)
                else:
                    data = await _news(source, query, due)
            except CommandFailed as failure:
                why = decode_failure(failure)
                # The changes of one revision may not fit a frame; the loader reads key by key.
                is_too_large = isinstance(failure, ResultTooLarge)
                if not (is_too_large or isinstance(why, RevisionCompacted | RevisionInFuture)):
                    raise
                if is_relayed and isinstance(why, RevisionInFuture):
                    # The relay is behind, or made up what it told before: ``_check`` finds out.
                    due = self._soon()
                    continue
                # A replica is never behind what was: what it does not know yet was made up.
                how, max_age = CORRECTS if isinstance(why, RevisionInFuture) else GOES_ON, first_age
                present = await self._loader.load(source, present, how, max_age=max_age)
                self._move(present.revision)
                self._note_change()
                goal = None
                continue
            if not data:
                continue  # it is due
            later, items = decode_since(data)
            now = trio.current_time()
            is_far = later - present.revision > QUIET_REVISIONS and now > self._told_at + QUIET_S
            if items or is_far:
                await self._local.submit(MACHINE, take_command(present, later, items))
                present, self._told_at = present._replace(revision=later), now
                self._note_change()
            is_all = not items and later - self._through != SCAN
            if not is_due and later <= self._through:
                await trio.sleep(RETRY_MIN_S)  # it answers, and has no news: no sound relay does
            if later > self._through:
                self._move(later)
            await self._budget.spend(len(data))
            if not is_due:
                continue
            if is_relayed:
                due = self._soon() if is_all else due
                continue
            # A scope that never rests has news in each answer: none shows that it was all.
            goal = _Goal(later, asked_at) if is_all else goal or await self._goal(source)
            if self._through >= goal.revision:
                self._met(goal.asked_at)
                max_age = FRESH_S  # no replica is behind what this client has seen
                due, goal = self._soon(), None

    async def _goal(self, cluster: Client) -> _Goal:
        """Ask where the cluster is now."""
        asked_at = elapsed()
        answer = await cluster.read(MACHINE, names_query(self._scope[0], "", 1, None), max_age=0.0)
        return _Goal(decode_names(answer.data)[0], asked_at)

    async def _check(self, cluster: Client) -> None:
        """Compare what came through a relay with the cluster, again and again."""
        while True:
            asked_at = elapsed()
            try:
                fault = await fault_of(MACHINE, self._scope, cluster, self._local, self._moved_to)
            except CommandFailed as failure:
                if not isinstance(decode_failure(failure), RevisionCompacted):
                    raise
                await trio.sleep(RETRY_MIN_S)
                continue  # one of them has forgotten that revision meanwhile
            if fault:
                raise _RelayWrong(fault)
            self.replicas = cluster.urls
            self._met(asked_at)
            await trio.sleep(CHECK_S * (0.75 + self._rng.random() / 2))

    def _met(self, asked_at: int) -> None:
        """The copy is what the cluster had when it was asked, or later."""
        self._ages.reflects(asked_at)
        self.copied.set()
        if not self._reached:
            self._log.info("cluster found again", revision=self._through)
        self._reached, self._pause_s = True, RETRY_MIN_S

    def _move(self, through: int) -> None:
        self._through = through
        self._moved.set()
        self._moved = trio.Event()

    def _note_change(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    async def _moved_to(self, revision: int) -> bool:
        """Wait until more is known, unless all through ``revision`` is; return whether that is."""
        if self._through < revision:
            await self._moved.wait()
        return self._through >= revision

    def _soon(self) -> float:
        return trio.current_time() + REFRESH_S * (0.75 + self._rng.random() / 2)


async def _rest(writer: Client) -> None:
    """Keep no connection to the leader while there is nothing to write."""
    while True:
        await trio.sleep(REST_S)
        writer.rest()


async def _news(source: Client, query: bytes, due: float) -> bytes:
    """Wait until there is something to tell; return nothing if there is none until then."""
    with trio.move_on_at(due):
        _, data = await source.watch_once(MACHINE, query)
        return data
    return b""


async def life_at(client: Client) -> str | None:
    """Return of which cluster an edge has a copy; None if it is no edge, but a replica."""
    try:
        answer = await client.read(MACHINE, about_query(), level="local", timeout=REACH_S)
    except CommandFailed:
        return None  # only an edge knows the question
    return decode_about(answer.data).about.life


def _first(errors: BaseException) -> BaseException:
    while isinstance(errors, BaseExceptionGroup):
        errors = errors.exceptions[0]
    return errors

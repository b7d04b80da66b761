"""The follower, which replicates changes from the cluster into an edge's copy.

The follower requests all changes after the copy's revision, then watches for more, and polls every
few seconds. After an error, it reconnects with backoff. Its source is a replica or, without TLS, a
relay (another edge). Changes from a relay are served immediately, and verified against the cluster
at least once a minute. A relay that fails verification is bypassed for ``RELAY_BYPASS_S``.

``resync`` handles gaps in the history, ``digest_check`` does the verification, ``formats`` decodes
the changes, and ``statemachines.config_copy.machine`` validates and applies them.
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
from paxos.edge.digest_check import find_mismatch, is_complete
from paxos.edge.failures import (
    RECOVERABLE_ERRORS,
    FailureCause,
    UpstreamUnrelated,
    apply_locally,
    classify_error,
)
from paxos.edge.formats import detect_query_format, read_full_revisions
from paxos.edge.reporting import Reporter
from paxos.edge.resync import RateLimiter, Resynchronizer
from paxos.edge.sender import run_senders
from paxos.edge.staleness import EdgeStalenessTracker, elapsed_us
from paxos.edge.uplink import Uplink
from paxos.edge.uploader import Uploader
from paxos.edge.upstream import ClientFactory
from paxos.edge.upstream_view import UpstreamView
from paxos.errors import RequestForbidden, RequestRefused, ResultTooLarge
from paxos.fleet.backlog import Backlog
from paxos.fleet.key_layout import SCHEMAS_KEY, internal_prefix
from paxos.logging.setup import NodeLog
from statemachines.config_copy.machine import MODE_REPAIR, MODE_REPLACE, MODE_UPDATE
from statemachines.config_copy.requests import (
    CopyPosition,
    apply_changes_commands,
    changes_since_query,
    confirm_complete_command,
    decode_key_infos,
    decode_status,
    key_info_query,
    status_query,
)
from statemachines.edge_config.client import RevisionCompacted, RevisionInFuture, decode_failure
from statemachines.edge_config.format import DEFAULT_LIMITS, FORMAT, FORMAT_WITH_LEASES

CONFIG_MACHINE = "config"
"""The state machine name of the configuration store, in the cluster and at the edge."""

POLL_INTERVAL_S = 5.0
"""The polling interval when nothing changes. It roughly limits the staleness of the copy."""

POLL_MAX_AGE_S = 1.0
"""The ``max_age`` of polls, which lets a replica serve many edges with one read barrier."""

VERIFY_INTERVAL_S = 36.0
"""The interval, with 25% jitter, at which a relay's data is verified against the cluster.

Wrong data is therefore detected and replaced within a minute.
"""

RELAY_BYPASS_S = 3600.0
"""How long a relay is bypassed after it fails verification."""

CONNECT_TIMEOUT_S = 5.0
"""The timeout of the first request on a new connection."""

CHECKPOINT_REVISIONS, CHECKPOINT_INTERVAL_S = 1000, 60.0
"""Thresholds for storing a newer revision when no key in scope has changed.

Storing a revision costs a disk write, so the edge does so only when the stored revision is more
than ``CHECKPOINT_REVISIONS`` behind and more than ``CHECKPOINT_INTERVAL_S`` seconds old.
"""

IDLE_CLOSE_INTERVAL_S = 10.0
"""The interval at which the upload connection is closed, if it is idle.

All edges upload to the same leader. There, an idle connection uses as much memory as a connection
that watches for changes.
"""

STOP_TIMEOUT_S = 1.0
"""How long a stopping edge waits for the cluster to store its last report."""

SCAN_REVISIONS_MAX = DEFAULT_LIMITS.scan_max
"""The maximum number of revisions scanned for one response."""

QUOTA_RETRY_S, FORBIDDEN_RETRY_S = 5.0, 60.0
"""The delay before an upload is retried, if the quota is full or after any other refusal.

The delays are long because even a refused attempt is written to the cluster's log, and many edges
may be retrying.
"""

RETRY_MIN_S, RETRY_MAX_S = 0.5, 30.0
"""The range of the exponential backoff. Jitter keeps edges from reconnecting at the same time."""


class _CatchUpTarget(NamedTuple):
    """A catch-up target for the copy.

    Once the copy reaches ``revision``, it has every write acknowledged before the time
    ``requested_at``.
    """

    revision: int
    requested_at: int


class _RelayMismatch(Exception):
    """A relay's data failed verification. The message describes the mismatch."""


class Follower:
    """Keeps one edge's copy synchronized with its cluster, and runs everything that uploads.

    Args:
        cluster: Opens a client of the replicas.
        relay: Opens a client of the relay to follow. None follows the replicas directly.
        scope: The key prefixes to follow.
        site: The site's path, below which the edge stores its internal keys.
        name: The edge's unique name, which is part of its internal keys.
        local: A client of the edge's local replica.
        rate: The download rate limit, in bytes per second.
        staleness: Tracks the staleness of the copy.
        uplink: Tracks and logs disconnections and their causes.
        log: Logs resynchronizations and conflicts.
        rng: The source of jitter.
        rules: Resolve write conflicts.
        on_result: Called with the result of each upload; see ``Uploader``.
        view: The view that ``cluster`` uses, to be kept current. None for a modeled upstream.
        is_local_closed: Whether another user of ``local`` has closed it.

    Attributes:
        synced: Set once the copy has this scope and has caught up with the cluster.
    """

    def __init__(
        self,
        cluster: ClientFactory,
        relay: ClientFactory | None,
        scope: Sequence[str],
        *,
        site: str,
        name: str,
        local: Client,
        rate: int,
        staleness: EdgeStalenessTracker,
        uplink: Uplink,
        log: NodeLog,
        rng: random.Random,
        rules: Rules,
        on_result: Callable[[UploadResult], object],
        view: UpstreamView | None = None,
        is_local_closed: Callable[[], bool] = lambda: False,
    ) -> None:
        self._is_local_closed = is_local_closed
        self._view = view
        self._cluster = cluster
        self._relay = relay
        self._scope = tuple(scope)
        self._has_schemas_in_scope = SCHEMAS_KEY.startswith(
            self._scope
        )  # else they are only copied
        self._internal_prefix = f"{internal_prefix(site)}{name}/"
        self._local_client = local
        self._rate_limiter = RateLimiter(rate)
        self._resynchronizer = Resynchronizer(CONFIG_MACHINE, local, self._rate_limiter, log)
        self._staleness_tracker = staleness
        self._reporter = Reporter(
            local,
            CONFIG_MACHINE,
            site,
            name,
            staleness,
            log,
            rng,
            reports_schemas=self._has_schemas_in_scope,
        )
        self._log = log
        self._rng = rng
        self._rules = rules
        self._on_result = on_result
        self.synced = trio.Event()
        self._seen_revision = 0  # the last revision seen, which may be ahead of the stored one
        self._copy_updated_at = trio.current_time()  # when the copy was last updated
        self._revision_event = trio.Event()  # set when ``_seen_revision`` changes
        self._change_event = trio.Event()  # set when the copy changes
        self._needs_repair = False  # a relay failed verification, so the copy must be replaced
        self._bypass_relay_until = 0.0  # when the relay may be used again
        self._backoff_s = RETRY_MIN_S
        self._uplink = uplink

    async def run(self) -> None:
        """Follow the cluster until cancelled, and reconnect after errors."""
        while True:
            try:
                await self._connect()
            except* _RelayMismatch as errors:
                reason = str(_first_error(errors))
                self._log.error(
                    "the relay was wrong: this edge follows the cluster",
                    code="relay_digest_mismatch",
                    why=reason,
                )
                self._needs_repair, self._backoff_s = True, RETRY_MIN_S
                self._bypass_relay_until = trio.current_time() + RELAY_BYPASS_S
            except* RECOVERABLE_ERRORS as errors:
                if self._is_local_closed():
                    # Not an outage: a background thread closes the client just before it stops
                    # the edge, and the stop cancels this wait.
                    await trio.sleep(STOP_TIMEOUT_S)
                error, advice = _first_error(errors), ""  # concurrent errors have the same cause
                if isinstance(error, RequestForbidden) and not self._is_scope_segment_aligned:
                    advice = "; or end the scope with a slash, or else it also matches sibling keys"
                objection = self._view.explain(error) if self._view else ""
                if objection and classify_error(error) is FailureCause.UNREACHABLE:
                    error = UpstreamUnrelated(objection)
                    # The network works, and a handshake costs less than a connected edge's poll.
                    self._backoff_s = min(self._backoff_s, POLL_INTERVAL_S)
                self._uplink.record_failure(error, advice)
            await trio.sleep(self._backoff_s * (0.5 + self._rng.random()))
            self._backoff_s = min(2 * self._backoff_s, RETRY_MAX_S)

    async def report_stop(self, backlog: Backlog) -> None:
        """Try briefly to tell the cluster that this edge stops, and what it has not uploaded.

        This works while cancelled, and after the local replica or its client has stopped.
        """
        if not self._uplink.is_up:
            return
        with trio.move_on_after(STOP_TIMEOUT_S, shield=True):
            try:
                async with self._cluster() as cluster:
                    await self._reporter.report_stop(cluster, backlog)
            except* RECOVERABLE_ERRORS as errors:
                self._log.info(
                    "stop not reported", code="stop_not_reported", why=str(_first_error(errors))
                )

    @property
    def _is_scope_segment_aligned(self) -> bool:
        return all(prefix[-1:] in "/" or prefix == SCHEMAS_KEY for prefix in self._scope)

    async def _connect(self) -> None:
        """Connect, resynchronize if necessary, and follow the cluster until an error occurs."""
        if self._view is not None:
            await self._view.refresh()
        async with AsyncExitStack() as clients:
            cluster = await clients.enter_async_context(self._cluster())
            if self._view is not None:
                # Only this client keeps its connection, so only its end means an outage.
                cluster._connector.hello_settings = self._reporter.hello_settings
            if await upstream_cluster_id(cluster) is not None:
                raise RequestRefused(
                    "the upstream is an edge, not a replica: use via (--via) to follow it"
                )
            if self._view is not None:
                await clients.enter_async_context(self._view.tracking(cluster, self._uplink))
            # Use a second connection, because writes go to the leader and reads to any replica.
            writer = await clients.enter_async_context(self._cluster())
            source = cluster
            is_relayed = self._relay is not None and trio.current_time() >= self._bypass_relay_until
            if self._relay is not None and is_relayed:
                source = await clients.enter_async_context(self._relay())
                await _check_relay_cluster(source, cluster.cluster)
            position = decode_status(
                (await self._local_client.read(CONFIG_MACHINE, status_query())).data
            ).position
            scope = await self._readable_scope(source)
            # Keep the copy if only the order of the prefixes differs.
            scope = position.scope if set(position.scope) == set(scope) else scope
            target = CopyPosition(cluster.cluster, scope, 0)
            mode: int | None = MODE_REPAIR if self._needs_repair else MODE_REPLACE
            if not self._needs_repair and position._replace(revision=0) == target:
                mode = await self._complete_copy(cluster, position)
            if mode is not None:
                max_age = None if is_relayed else 0.0
                position = await self._load(source, target, mode, max_age)
                self._needs_repair = False
                self._notify_change()
            uploader = Uploader(
                writer,
                self._local_client,
                CONFIG_MACHINE,
                self._internal_prefix,
                self._log,
                self._rules,
                self._on_result,
                may_write_schemas=self._has_schemas_in_scope,
            )
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._upload, uploader)
                nursery.start_soon(run_senders, writer, self._local_client, self._log, self._rng)
                nursery.start_soon(_close_when_idle, writer)
                nursery.start_soon(
                    self._reporter.run, writer, cluster.cluster, lambda: self._change_event
                )
                nursery.start_soon(self._follow, source, position, is_relayed)
                if is_relayed:
                    nursery.start_soon(self._verify_relay, cluster, position.scope)

    async def _complete_copy(self, cluster: Client, position: CopyPosition) -> int | None:
        """Check a copy that was stored in format 1. Return how to reload it, if that is necessary.

        A copy from which nothing was hidden keeps its history, so its watches are not interrupted.
        """
        if await detect_query_format(self._local_client, CONFIG_MACHINE, position.scope) != FORMAT:
            return None
        try:
            if not await is_complete(CONFIG_MACHINE, position, cluster, self._local_client):
                return MODE_REPLACE
        except CommandFailed as failure:
            reason = decode_failure(failure)
            if not isinstance(reason, RevisionCompacted | RevisionInFuture):
                raise
            return MODE_REPAIR if isinstance(reason, RevisionInFuture) else MODE_REPLACE
        await apply_locally(self._local_client, CONFIG_MACHINE, confirm_complete_command(position))
        return None

    async def _readable_scope(self, source: Client) -> tuple[str, ...]:
        """Return the prefixes to copy: the scope and the schemas, as far as the source serves them.

        A source on release 1.0.0 or 1.1.0 serves the schemas only with a grant.
        """
        if self._has_schemas_in_scope or len(self._scope) >= DEFAULT_LIMITS.operations_max:
            return self._scope
        try:
            await source.read(
                CONFIG_MACHINE, key_info_query(SCHEMAS_KEY, "", 1, None), level="session"
            )
        except CommandFailed:
            return self._scope  # the uploader still validates
        return (*self._scope, SCHEMAS_KEY)

    async def _upload(self, uploader: Uploader) -> None:
        """Upload pending writes. The edge keeps following while the cluster refuses them."""
        while True:
            try:
                await uploader.send_next()
            except RECOVERABLE_ERRORS as error:
                cause = classify_error(error)
                if cause in (FailureCause.UNREACHABLE, FailureCause.DISK):
                    raise
                self._uplink.record_upload_failure(error)
                await trio.sleep(
                    QUOTA_RETRY_S if cause is FailureCause.QUOTA else FORBIDDEN_RETRY_S
                )
            else:
                self._uplink.record_upload()

    async def _follow(self, source: Client, position: CopyPosition, is_relayed: bool) -> None:
        self._seen_revision = position.revision
        # With a max_age of 0, any replica can serve a linearizable read.
        max_age = initial_max_age = None if is_relayed else 0.0
        poll_at = -math.inf  # when to poll next, even if nothing has changed
        target: _CatchUpTarget | None = None

        async def read(query: bytes) -> bytes:
            return (await source.read(CONFIG_MACHINE, query, max_age=max_age)).data

        while True:
            requested_at, sent_at = self._staleness_tracker.begin_request(), elapsed_us()
            is_poll_due = trio.current_time() >= poll_at
            # The rate limit applies only until the copy has caught up.
            is_unthrottled = poll_at > -math.inf
            query = changes_since_query(position.scope, self._seen_revision, FORMAT_WITH_LEASES)
            try:
                if is_poll_due:
                    response = await source.read(CONFIG_MACHINE, query, max_age=max_age)
                    data = response.data
                    if response.age is not None:  # the replica responded without a new read barrier
                        # The age includes the round trip, but no pause of this machine.
                        requested_at += elapsed_us() - sent_at - int(response.age * 1e6)
                elif not (data := await _watch_changes(source, query, poll_at)):
                    continue  # the watch timed out, so poll now
                revision, items, size = await read_full_revisions(data, position.scope, read)
                if not is_unthrottled and size > self._rate_limiter.rate:
                    # This fails if the source retains these changes only for its readers. At the
                    # rate limit, so long a backlog takes more time than a resynchronization.
                    await read(
                        key_info_query(position.scope[0], "", 1, revision, FORMAT_WITH_LEASES)
                    )
            except CommandFailed as failure:
                reason = decode_failure(failure)
                # Resynchronization reads single keys, so it gets past an oversized response.
                if not isinstance(reason, RevisionCompacted | RevisionInFuture | ResultTooLarge):
                    raise
                if is_relayed and isinstance(reason, RevisionInFuture):
                    # The relay is lagging, or sent forged revisions. ``_verify_relay`` detects
                    # which.
                    poll_at = self._next_poll_time()
                    continue
                # A replica has every real revision, so a future revision must have been forged.
                mode = MODE_REPAIR if isinstance(reason, RevisionInFuture) else MODE_UPDATE
                max_age = initial_max_age
                position, target = await self._resynchronize(source, position, mode, max_age), None
                continue
            if is_relayed and revision != self._seen_revision:
                await _check_relay_cluster(source, position.cluster_id)
            now = trio.current_time()
            needs_checkpoint = (
                revision - position.revision > CHECKPOINT_REVISIONS
                and now > self._copy_updated_at + CHECKPOINT_INTERVAL_S
            )
            if items or needs_checkpoint:
                for command in apply_changes_commands(
                    position, revision, items, FORMAT_WITH_LEASES
                ):
                    await apply_locally(self._local_client, CONFIG_MACHINE, command)
                position, self._copy_updated_at = position._replace(revision=revision), now
                self._notify_change()
            is_caught_up = not items and revision - self._seen_revision != SCAN_REVISIONS_MAX
            if not is_poll_due and revision <= self._seen_revision:
                await trio.sleep(RETRY_MIN_S)  # an empty watch response means a faulty relay
            if revision > self._seen_revision:
                self._advance_seen_revision(revision)
            await self._rate_limiter.consume(0 if is_unthrottled else size)
            if not is_poll_due:
                continue
            if is_relayed:
                poll_at = self._next_poll_time() if is_caught_up else poll_at
                continue
            # In a busy scope no response is ever empty, so catch up to a fixed revision instead.
            target = (
                _CatchUpTarget(revision, requested_at)
                if is_caught_up
                else target or await self._fetch_catch_up_target(source, position.scope)
            )
            if self._seen_revision >= target.revision:
                self._mark_caught_up(target.requested_at)
                max_age = POLL_MAX_AGE_S  # reads never return older data than this client has seen
                poll_at, target = self._next_poll_time(), None

    async def _fetch_catch_up_target(self, cluster: Client, scope: Sequence[str]) -> _CatchUpTarget:
        """Fetch the cluster's current revision."""
        requested_at = self._staleness_tracker.begin_request()
        response = await cluster.read(
            CONFIG_MACHINE, key_info_query(scope[0], "", 1, None), max_age=0.0
        )
        return _CatchUpTarget(decode_key_infos(response.data)[0], requested_at)

    async def _load(
        self, source: Client, target: CopyPosition, mode: int, max_age: float | None
    ) -> CopyPosition:
        async def check_source() -> None:
            if max_age is None:
                await _check_relay_cluster(source, target.cluster_id)

        return await self._resynchronizer.load(
            source, target, mode, max_age=max_age, check_source=check_source
        )

    async def _resynchronize(
        self, source: Client, position: CopyPosition, mode: int, max_age: float | None
    ) -> CopyPosition:
        position = await self._load(
            source, position._replace(revision=self._seen_revision), mode, max_age
        )
        self._advance_seen_revision(position.revision)
        self._notify_change()
        return position

    async def _verify_relay(self, cluster: Client, scope: Sequence[str]) -> None:
        """Periodically verify the relay's data against the cluster."""
        while True:
            requested_at = self._staleness_tracker.begin_request()
            try:
                mismatch = await find_mismatch(
                    CONFIG_MACHINE, scope, cluster, self._local_client, self._wait_for_revision
                )
            except CommandFailed as failure:
                if not isinstance(decode_failure(failure), RevisionCompacted):
                    raise
                await trio.sleep(RETRY_MIN_S)
                continue  # the cluster or the copy has since compacted that revision
            if mismatch:
                raise _RelayMismatch(mismatch)
            self._mark_caught_up(requested_at)
            await trio.sleep(VERIFY_INTERVAL_S * (0.75 + self._rng.random() / 2))

    def _mark_caught_up(self, requested_at: int) -> None:
        """Record that the copy has every write that was acknowledged before ``requested_at``."""
        self._staleness_tracker.mark_synced(requested_at)
        self.synced.set()
        self._uplink.record_caught_up(self._seen_revision)
        self._backoff_s = RETRY_MIN_S

    def _advance_seen_revision(self, through: int) -> None:
        self._seen_revision = through
        self._revision_event.set()
        self._revision_event = trio.Event()

    def _notify_change(self) -> None:
        self._change_event.set()
        self._change_event = trio.Event()

    async def _wait_for_revision(self, revision: int) -> bool:
        """Wait for the copy to advance, unless it has already reached ``revision``.

        Return whether the copy has now reached that revision.
        """
        if self._seen_revision < revision:
            await self._revision_event.wait()
        return self._seen_revision >= revision

    def _next_poll_time(self) -> float:
        return trio.current_time() + POLL_INTERVAL_S * (0.75 + self._rng.random() / 2)


async def _close_when_idle(writer: Client) -> None:
    """Periodically close the connection to the leader if no upload is in flight."""
    while True:
        await trio.sleep(IDLE_CLOSE_INTERVAL_S)
        writer.rest()


async def _watch_changes(source: Client, query: bytes, poll_at: float) -> bytes:
    """Watch for changes until the deadline ``poll_at``. Return empty bytes on timeout."""
    with trio.move_on_at(poll_at):
        _, data = await source.watch_once(CONFIG_MACHINE, query)
        return data
    return b""


async def upstream_cluster_id(client: Client) -> str | None:
    """Return the ID of the cluster that the server follows, or None if it is not an edge."""
    try:
        response = await client.read(
            CONFIG_MACHINE, status_query(), level="local", timeout=CONNECT_TIMEOUT_S
        )
    except CommandFailed:
        return None  # only an edge supports this query
    return decode_status(response.data).position.cluster_id


async def _check_relay_cluster(relay: Client, cluster_id: str) -> None:
    """Refuse a relay that follows another cluster. It can change between any two responses."""
    if await upstream_cluster_id(relay) != cluster_id:
        raise RequestRefused("the relay has no copy of this cluster yet")


def _first_error(errors: BaseException) -> BaseException:
    while isinstance(errors, BaseExceptionGroup):
        errors = errors.exceptions[0]
    return errors

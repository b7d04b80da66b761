"""The I/O of ``paxos.formation.restoration``. It reports to the rules through ``ArchiveCheck``."""

from __future__ import annotations

import gc
from collections.abc import Callable, Mapping
from functools import partial

import trio

from paxos.archive import sources
from paxos.archive.errors import HistoryUnavailable
from paxos.archive.points import parse_restore_setting
from paxos.archive.restore import MachineMaker, replay_archive
from paxos.archive.timeline import Timeline
from paxos.cluster import ClusterFile, NodeEntry
from paxos.core.errors import PaxosError
from paxos.core.snapshot import Snapshot
from paxos.formation import restoration
from paxos.formation.messages import BootstrapRecord, printable
from paxos.formation.placement import Placement
from paxos.formation.records import record_from_file
from paxos.formation.rules import ArchiveCheck
from paxos.logging.setup import logger
from paxos.operations.bootstrap import BootstrapPlan, create_restored_log
from paxos.runtime.disk.heap import trim_heap
from paxos.security.settings import secret_fingerprints

CHECK_INTERVAL_S = 2.0
"""The pause between an empty node's listings of its archive."""

RETRY_INTERVAL_S = 5.0
"""The least pause after a restore has failed. A long attempt is followed by an equal pause."""


async def _in_thread[T](function: Callable[[], T]) -> T:
    return await trio.to_thread.run_sync(function, abandon_on_cancel=True)


def _free_replayed_state() -> None:
    """Make room for the node's own copy. That state has cycles, and is in a thread's arena."""
    gc.collect()
    trim_heap()


async def watch_archive(location: str, check: ArchiveCheck) -> None:
    """Keep ``check`` up to date, until cancelled."""
    list_clusters = partial(sources.list_clusters, location, is_patient=False)
    while True:
        result = await _in_thread(partial(restoration.check_archive, location, list_clusters))
        check.objection, check.is_used = result
        await trio.sleep(CHECK_INTERVAL_S)


async def restore_node(
    location: str,
    check: ArchiveCheck,
    placement: Placement,
    *,
    local: ClusterFile,
    entry: NodeEntry,
    makers: Mapping[str, MachineMaker],
) -> BootstrapRecord | None:
    """Create a restored log, and return its cluster's record. After a failure, pause instead.

    Args:
        location: The archive.
        check: Has the ``restore`` setting, and receives the progress or the failure.
        placement: The node's URL and peers.
        local: The node's own settings.
        entry: The log to create.
        makers: Creates each of the node's state machines.
    """
    request = parse_restore_setting(check.restore)
    started_at = trio.current_time()
    action = printable(f"restoring {check.restore} from {location}")
    check.objection = check.failure or action  # a retry most likely ends like the last attempt

    def report(done: int, total: int) -> None:
        trio.from_thread.check_cancelled()
        check.objection = f"{action}: {100 * done // total} % of the log"

    def replay() -> Callable[[], ClusterFile]:
        catalog = sources.open_catalog(location, is_patient=False)  # the node says why it waits
        catalog = restoration.clusters_of_secret(catalog, secret_fingerprints(local.tls), request)
        chosen = restoration.choose_for_node(catalog, placement, request)
        timeline = Timeline(sources.source_of(chosen, catalog))
        if not local.requires_tls and any(e.settings.requires_tls for e in timeline.source.line):
            fix = "unset PAXOS_PLAINTEXT" if local.tls else "give every node its PAXOS_TLS_CERT"
            raise HistoryUnavailable(f"that cluster uses TLS: {fix}")
        state = replay_archive(timeline, request, classes={}, makers=makers, progress=report)
        plan = BootstrapPlan(
            local.path.parent,
            placement.peers,
            state.template,
            "sqlite" if state.template.storage == "sqlite" else "segments",
            has_skipped_numbers=True,
            ancestry=state.ancestry,
            makers=makers,
            carry_over=state.carry_over,
        )
        logger().warning(
            "archive replayed",
            code="archive_replayed",
            source=chosen.archive.location,
            through=state.replay.position,
            corrupt_files=timeline.skipped,
        )
        return partial(create_log, state.replay.snapshot(), plan)

    def create_log(snapshot: Snapshot, plan: BootstrapPlan) -> ClusterFile:
        file = create_restored_log(snapshot, plan, entry, local.tls)
        if notes := plan.carry_over.notes:
            logger().warning("protection carried over", code="protection_carried_over", notes=notes)
        return file

    try:
        # The thread that writes must end before the directory is unlocked.
        file = await trio.to_thread.run_sync(await _in_thread(replay))
        await _in_thread(_free_replayed_state)
        if not placement.admits(file.lineage):
            raise HistoryUnavailable(
                f"at these URLs, it would not replace cluster {placement.cluster}: unset"
                " PAXOS_CLUSTER"
            )
    except (PaxosError, OSError) as error:
        check.failure = printable(f"cannot restore {check.restore} from {location}: {error}")
        check.objection = check.failure
        await trio.sleep(max(RETRY_INTERVAL_S, trio.current_time() - started_at))
        return None
    finally:
        check.objection = ""
    return record_from_file(file)

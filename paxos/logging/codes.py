"""The ``code`` field of log events.

Programs may match the names of released events, so a name is never reworded. Its code identifies
the event in standard terms.
"""

from __future__ import annotations

import re
from typing import Final

CODES: Final = {
    # Nodes
    "restoring the snapshot": "snapshot_restoring",
    "replaying the log": "log_replaying",
    "no log yet": "bootstrapping",
    "bound to a cluster": "cluster_bound",
    "reading the directory again": "directory_reloaded",
    "a peer is in conflict": "peer_conflict",
    "TLS is on": "tls_enabled",
    "stood still": "process_stalled",
    "a call has not returned": "call_hangs",
    "this node replaces itself": "self_replacement",
    "the cluster may know this node under another URL": "url_mismatch",
    "removed from the cluster by configuration": "node_removed",
    "no metrics": "metrics_unavailable",
    "a page failed": "http_handler_failed",
    "the service manager was not told": "systemd_notify_failed",
    "log lines were lost": "log_lines_dropped",
    "more of many kinds": "warnings_suppressed",
    # Disks
    "no room for a fetched snapshot": "snapshot_disk_full",
    "damaged": "data_corrupt",
    "snapshot damaged": "snapshot_corrupt",
    "the log is corrupt": "log_corrupt",
    "disk has room again": "disk_space_recovered",
    "damage mended": "corruption_repaired",
    "peer went back": "peer_rolled_back",
    "could not be noted in the log": "rollback_not_recorded",
    "index cache not used": "index_cache_not_used",
    "index cache not saved": "index_cache_not_saved",
    "snapshot begins": "snapshot_started",
    "snapshot asked for is gone": "snapshot_not_found",
    "fetched snapshot spoilt": "fetched_snapshot_corrupt",
    "fetched snapshot is gone": "fetched_snapshot_missing",
    "the fetched snapshot could not be restored": "snapshot_restore_failed",
    "the archive has a gap": "archive_gap",
    "retrying the archive": "archive_retry",
    "an archived file is corrupt": "archive_corrupt",
    # State machines
    "timer fails": "timer_failed",
    "a state machine is not deterministic": "nondeterminism",
    "states differ": "state_diverged",
    "a command gave other results": "result_diverged",
    "the log replays to different results": "replay_mismatch",
    "the replay check was skipped": "replay_check_skipped",
    "the code has no fingerprint": "code_fingerprint_failed",
    "results cannot be recorded": "results_not_recorded",
    # Connections and TLS
    "cannot connect to peer": "peer_unreachable",
    "settings differ": "settings_mismatch",
    "client cut off": "client_evicted",
    "refused": "access_denied",
    "NOT ONLY ENCRYPTED": "plaintext_allowed",
    "certificate ends soon": "certificate_expiring",
    "certificates read again": "certificates_reloaded",
    "new certificates cannot be used": "certificate_reload_failed",
    "certificate with a revoked serial number stays valid": "revocation_ignored",
    # Edges
    "cluster not reached": "cluster_unreachable",
    "this site may not write": "upload_denied",
    "cluster found again": "cluster_reconnected",
    "copy brought up to date": "resynchronized",
    "a write came too late": "conflict_resolved",
    "a write of this site was refused": "write_rejected",
    "sent commands were rejected: see `paxos edge queue`": "sent_commands_rejected",
    "sent commands are held: see `paxos edge queue`": "sent_commands_held",
    "the send queue cannot be opened": "send_queue_closed",
    "a write of this site was put aside": "conflict_saved",
    "this site's mark was changed": "idempotency_key_changed",
    "this site may not say what it runs": "report_denied",
    "check the site's name": "site_name_unconfirmed",
    "the relay was wrong": "relay_digest_mismatch",
    "upstream is release": "upstream_outdated",
    "schemas do not apply": "schemas_not_enforced",
    # Gateways
    "the cluster is unavailable": "cluster_unavailable",
    "the cluster is available again": "cluster_available",
    "the gateway cannot use the cluster": "cluster_unusable",
    "a call failed": "rpc_failed",
    "call failed": "rpc_internal_error",
    "a cancelled lock request stays": "lock_cancel_failed",
}
"""Codes by the start of the event name. A name that is short and standard needs no entry."""


def event_code(event: str) -> str:
    """Return the code from ``CODES``, or else the name up to any colon, in snake case."""
    for start, code in CODES.items():
        if event.startswith(start):
            return code
    return re.sub(r"\W+", "_", event.partition(":")[0].lower())

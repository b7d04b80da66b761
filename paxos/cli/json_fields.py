"""The fields that each command prints with ``--json``, as its ``--help`` lists them.

They are a stable interface for scripts, so they are kept in one table: a later release may add a
field, but never removes or renames one.
"""

from __future__ import annotations

from typing import Final

_CHANGE = "outcome, revision, slot"
_KEY = "key, value, content_type, revision, slot, store_revision."
_EVENT = 'revision, type, key, value, content_type. "type" is put or delete.'
_NEW_CLUSTER = "cluster_id, config, nodes: [{node, url, data}]"
_TASK = (
    "id, kind, state, node, attempt, attempts, token, priority, revision, created, submitted,"
    " changed, until, not_before, deadline, backoff_s, after, missing, on, labels, demand, size,"
    " data_on, data_size, policy, group, on_failure, parent, hold, reason, progress, slot"
)
_ROLLOUT = "rollout, phase, why, stage, stages: [{name, sites}], reached, sites, since"
_ROLLOUT_PROGRESS = f"Each time the rollout progresses: {_ROLLOUT}."
_MEMBER_CHANGE = (
    "One object for each event: joined (node, url, config, serve), settled (version, text), done"
    " (configuration), or confirmed (node, url) for a move that the node records itself."
    ' "serve" is the command that starts the node.'
)

_NODE_FEATURES = {
    "confirmation": (
        'Null, or the node\'s part in confirmation: the "reason" why results wait and the'
        ' "refusal" while its state machines are blocked (both may be empty), its "standing"'
        ' ("voting", "abstaining" or "outvoted"), and the slot "through" which its results are'
        ' confirmed. "answered_through", "epoch", "confirmed", "position", "supporters",'
        ' "opponents", "former_voters", "former_members" and "snapshot_slots" serve `paxos'
        ' snapshot --keep-results-of`. "absent_voters" lists the former voters whose absence'
        " causes the refusal."
    ),
    "differences": (
        'For each diverged peer, the first command whose result differs: "slot", "request",'
        ' "command", and the two results "here" and "there", abbreviated for display. Only'
        " administrators get the command and the results."
    ),
    "formation": (
        'For a node with a peer list: why it is "waiting", the reason for a "hold" of commands'
        ' after a restore, its "conflict" with another cluster or a copy (each empty if none),'
        ' whether its cluster ID "is_pinned", whether its own settings name an archive'
        ' ("has_archive"), and the number of listed "peers".'
    ),
    "purge": (
        'The "slot" of the latest purge, the slot that the node is "purged_through" (null with a'
        ' custom storage), what it "waits_for", the "needed_slot" that it must compact, and notes'
        ' on what is "kept".'
    ),
    "policy": (
        'The policy that the node obeys: the "slot" of its last change, archive, retention_s,'
        ' and the numbers of "revoked" serial numbers and of "unreplicated" rules, and the'
        ' "outdated_certificates" that a rotation will cut off. Then the node\'s "own_archive"'
        ' setting, its "lost" settings, "misspelled" and "ignored" variables, "errors", and in'
        ' "settings" the "value" and "source" of each tuning key that is set.'
    ),
    "inline_calls": (
        'Each slow query or migration that uses a shared object, since the start: "call",'
        ' "shared_object", "declaration" and "max_s".'
    ),
    "stalls": (
        'For each cause since the start: "count", "total_s", and "recent_max_s" and "call" for'
        " the longest of the last ten minutes."
    ),
    "speed": (
        'What doctor compares. "applied" has a row for every 5 s of the last five minutes: its'
        " age in seconds, the applied slot, and the total commands and apply seconds."
        ' "round_trips_s" has the shortest recent round trip to each peer, at most the election'
        ' timeout. "peer_delays" has, for each running peer, the fractions of the last 15 s in'
        ' which "user_code" or a "transfer" delayed it.'
    ),
    "dictionaries": (
        "For each typed state machine: the number of items in each top-level dictionary."
    ),
    "level_raise": (
        'Null, unless the node has yet to raise older data: the "reason" why it serves nothing,'
        ' the cause for each of the typed "machines" that wait, and whether the work'
        ' "is_delegated" to a leader of 1.1.0.'
    ),
    "timer_errors": ("For each state machine whose timer fails, the cause."),
    "enqueued": (
        'For each state machine and kind with tasks in its outbox: the number of "tasks", and'
        ' the age of the oldest in seconds ("oldest_s").'
    ),
    "without_worker": (
        "The same for each task log and kind with ready tasks that no registered worker can run."
        ' Among equal tasks, "oldest_s" is the age of the most urgent.'
    ),
    "idempotency_keys": (
        'For each typed state machine: the "count" of its keys, their "bytes", and the quota'
        ' "bytes_max".'
    ),
    "feeds": (
        'For each typed state machine with a change feed: the "bytes" of this node\'s buffer, its'
        ' limit "bytes_max", and the "seconds" that it covers.'
    ),
}
"""The fields of a node's status that the manual does not list."""

JSON_FIELDS: Final = {
    "config put": f"{_CHANGE}.",
    "config delete": f"{_CHANGE}.",
    "config txn": (
        f'{_CHANGE}, results. "results" has one entry for each operation: true for a put, whether'
        " the key existed for a delete, and the key or null for a get."
    ),
    "config import": (
        f"{_CHANGE}, entries. After a failure, also ranges: [{{state, entries, first, last}}]."
    ),
    "config compact": "outcome, oldest_revision, slot.",
    "config get": _KEY,
    "config list": f'{_KEY} With --keys-only, "size" replaces "value".',
    "config history": _EVENT,
    "config watch": _EVENT,
    "config export": "One document, in the format that `paxos config import` reads.",
    "config schema set": (
        "For each value that violates the schema: key, prefix, faults: [{place, text}]. Then"
        ' outcome, revision, misfits. "misfits" is the number of such values.'
    ),
    "config schema show": "prefix, schema. Without PREFIX, only the prefix of each schema.",
    "lock": "event (held), name, token.",
    "fleet": (
        "site, state, revision, wanted, since, age, health, detail, drifts: [{name, wanted, runs}],"
        " runs, told, seen, backlog: {pending, oldest, rejected, held}, offline_reason,"
        " state_since, unknown_reason.\n\n"
        '"told" is the time of the last report, and "seen" that of the last sign of life. The site'
        ' has had its revision since "since", and its state since "state_since" (null if unknown).'
        ' These four are Unix timestamps in seconds. "age" is the maximum staleness of the'
        " site's copy when it reported."
    ),
    "report": "outcome, site, program, health.",
    "rollout start": _ROLLOUT_PROGRESS,
    "rollout resume": _ROLLOUT_PROGRESS,
    "rollout pause": f"{_ROLLOUT}.",
    "rollout rollback": f"{_ROLLOUT_PROGRESS} Then, for each skipped key: key, was, now.",
    "rollout status": (
        f"{_ROLLOUT}. With NAME, also ill: [{{site, detail}}], lacking, drifting, silent,"
        " restarting, kept: [{key, was, now}]."
    ),
    "edge queue": (
        "For each queue: machine, pending, pending_bytes, oldest_s, rejected, hold: {cause, why},"
        " rejections: [{number, sent_at, name, command, reason, is_certain}]. With an option that"
        " changes something: machine, and dismissed or decided."
    ),
    "site add": "site, credential, scope, upstream.",
    "site remove": "site, outcome.",
    "task submit": (
        f'{_CHANGE}, id, created. With --batch, "tasks" replaces "id" and "created". With --wait,'
        " one object follows for each finished task."
    ),
    "task list": f"{_TASK}, payload_bytes, result_bytes.",
    "task show": (
        f"{_TASK}, payload, result. A Python task has the last two in Base64, and decoded as"
        ' "arguments" and "return_value".'
    ),
    "task cancel": f"For each ID: {_CHANGE}, id.",
    "task retry": f"For each ID: {_CHANGE}, id.",
    "task limit": f"{_CHANGE}, kind.",
    "task limits": "kind, per_group, rate.",
    "task logs": "id, line.",
    "task explain": "id, state, node, policy, hold, placed, chosen, candidates, refused, slot.",
    "task watch": (
        'revision, time, type. The type "task" adds id, kind, state, node, attempt, token, reason,'
        ' progress. The type "node" adds node, kind, state, draining.'
    ),
    "node list": (
        "node, kind, state, draining, registration, until, capacity, used, queued, claimed, load,"
        " backlog, labels, speed, price, energy, delay_s, bandwidth, slot."
    ),
    "node drain": f"{_CHANGE}, node.",
    "worker": (
        'Either event, node, registration; or event, task, token, and an optional detail. "event"'
        " is registered, claimed, done, failed, lost, refused, given back, unable, waiting,"
        " abandoned, deferred, cut off or back."
    ),
    "status": (
        'cluster_id, configuration, nodes, archive. "archive" is that of the leader, if there is'
        ' one. "configuration.holds_versions" is true while the switch to new code is on hold.'
        ' docs/reference/cli.md describes the common fields of the entries of "nodes". They also'
        " have these:" + "".join(f"\n\n{name}: {text}" for name, text in _NODE_FEATURES.items())
    ),
    "policy": (
        "archive, retention_s (null without an archive), confirm, revoked: [{serial, issuer}]."
    ),
    "explain": (
        'leader, waiting. "waiting" is the same as in `paxos status`. With REQUEST: request, state,'
        ' slot, waiting. "state" is done, failed, waiting or unknown.'
    ),
    "doctor": (
        'checks: [{what, found, findings}], settings. "settings" has the value and source of every'
        ' tuning key, by node ID, or under "local" if no node responds.'
    ),
    "incident": (
        "faults, fault_times (the start of each fault, in UTC), leaders, found, seed, needed."
    ),
    "init": f"{_NEW_CLUSTER}.",
    "bootstrap": "cluster_id, is_new.",
    "member list": (
        "configuration, members: [{node, part, url, priority, reachable, lag, role,"
        " decided_through, applied_through, version, feature_known}]."
    ),
    "member add": _MEMBER_CHANGE,
    "member promote": _MEMBER_CHANGE,
    "member quorums": _MEMBER_CHANGE,
    "member remove": _MEMBER_CHANGE,
    "member replace": _MEMBER_CHANGE,
    "member update": _MEMBER_CHANGE,
    "transfer-leader": "leader.",
    "upgrade": (
        "feature, feature_before, holds_versions, members: [{node, version, feature_known}]."
    ),
    "quota": (
        "machine, state_bytes, history_bytes, state_bytes_max, history_bytes_max. For a typed"
        " machine: machine, count, bytes, bytes_max."
    ),
    "snapshot": (
        'For each node: node, snapshot: {through, size, digest}, or a null snapshot and a "reason".'
        " The exit status is 1 if no node took a snapshot.\n\n"
        'With --purge: slot, the "purged" nodes, the reason for each "pending" node, the time at'
        ' which each of the "archives" forgets the data (null while it fails), and "kept".'
    ),
    "backup": "file, cluster_id, node, version, through, size, digest, is_unconfirmed.",
    "restore": (
        f'{_NEW_CLUSTER}, through. For an archive, also the "time" at which it stopped. With --dev:'
        " data, cluster_id, origin, through."
    ),
    "recover": (
        "First: event (remains), survivors, missing, through, decided_through, accepted_only,"
        f" dropped, has_quorum, may_lose. Then: {_NEW_CLUSTER}, through."
    ),
    "archive take-over": 'location, and the accepted "gaps".',
    "archive accept-gaps": 'location, and the accepted "gaps".',
    "scrub": (
        "data_dir, node, sound, files, bytes, in_use_by, storage, batches, snapshots,"
        " spoilt_snapshots, compacted_through, unknown, hides_promise, findings."
    ),
    "inspect": (
        "For a data directory: data_dir, sound, storage, cluster_id, node, incarnation, batches,"
        " records, slots, decided, decided_through, promised, issued, disk_bytes, in_use_by,"
        " snapshot, snapshots, compacted_through, oldest_segment, segments, torn, damage.\n\n"
        'For an archive or a backup: cluster_id, ranges: [{first, last, since, until}]. "first" and'
        ' "last" are slots, and the others are times.\n\n'
        "With --since or --until, for each command: slot, time, machine, caller, name, command,"
        ' result, error, key. Bytes appear as {"$base64": ...}.\n\n'
        "With --state: the fields of a typed state, or the keys of a configuration store. A"
        " dictionary whose keys are not text, or print alike as two secrets do, becomes a list of"
        " pairs, and NaN becomes a string. With --field and --key, only that value. With --field"
        ' and --since, for each change: the fields of its command, and the value "before" and'
        ' "after" it, which is null if absent.\n\n'
        'With --export: file, machine, the slot "through", and the number of rows in each of the'
        ' "tables".\n\n'
        "With --replay: data_dir, passed. If it passed: first, last, commands, unrecorded,"
        " state_through, migrated, notes. Otherwise result: {machine, slot, command, recorded,"
        " replayed} and state: {machine, first, last}, each of which may be null."
    ),
    "bench": (
        "ops, errors, unknown, seconds, ops_s, p50_ms, p90_ms, p99_ms, p999_ms, connections,"
        " outstanding, value_size, read_ratio, client_cpu_s, srv_cpu_s_per_1000,"
        " leader_cpu_s_per_1000, follower_cpu_s_per_1000.\n\n"
        "The last three are CPU seconds per 1,000 operations: for all replicas together, the"
        " leader, and the average follower. They are null if a replica did not respond or the"
        " leader changed."
    ),
}
"""The description of the output, by the words of the command after ``paxos``."""

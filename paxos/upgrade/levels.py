"""The feature levels below 12 at which a replicated rule has changed."""

BASELINE = 1
"""The level of the first release."""
OWNERS = 5
"""Commands know their level and their caller, and leases have owners.

From here on, the permissions ``submit`` and ``claim`` imply ``read`` only in task logs.
"""
QUOTAS = 5
"""The built-in state machines limit their state and their history in bytes."""
UPLOAD_LIMIT = 6
"""An edge rejects a write that is too large to upload."""
VERSIONS = 6
"""State machines have versions. Replicas no longer compare the text of a ``CommandFailed``, and the
result of any other exception starts with ``CRASH_PREFIX``."""
HIDDEN_PATHS = 6
"""A command's refusal omits the paths and the workers that its caller may not read."""
SHARED_USE = 6
"""``SharedUse`` admits callers other than the owner."""
KV = 7
"""The configuration store accepts any key and etcd's operations, and the ACL has gateways."""
LRU_TIEBREAK = 7
"""Session eviction breaks ties between owners by recency of use, instead of by name."""
STRICT_BATCHES = 8
"""``apply_all`` may not return extra results, a mapping or a set."""
REQUEST_FORMAT_2 = 8
"""Typed commands may be in request format 2."""
MACHINE_ROSTER = 8
"""The log names the state machines."""
COMPACTED_DELETIONS = 8
"""The configuration store records the keys of compacted deletions."""
SCHEDULER = 8
"""The task log binds tasks to nodes late, and has schedules."""
TASK_ISOLATION = 9
"""One task cannot use up the attempts, the quota or the history of others."""
SESSION_CLEANUP = 9
"""Clients close their sessions, and large cached results expire."""
POLICY = 10
"""The cluster has a policy and a purge command."""
SEND = 10
"""Edges have send queues."""
RESEND = 11
"""An edge keeps the commands that its cluster has lost, and decisions about their results."""
CONFIRMATION = 11
"""Nodes vote on results, and the policy has rules that concern them."""

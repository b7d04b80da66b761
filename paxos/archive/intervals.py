"""The intervals of archiving, in seconds. They determine its lag and its cost in requests."""

LEADER_DELAY_S = 1.0
FOLLOWER_DELAY_S = 3.0
"""How long a slot waits for its upload. The difference is the time for the leader's request."""

POLL_INTERVAL_S = 0.2
RETRY_INTERVAL_S = 1.0

CHECK_INTERVAL_S = 60.0
"""How often the leader checks what a restore of the latest state needs, and rotates the key."""

AUDIT_INTERVAL_S = 300.0
"""How often it lists the whole archive, per page of that listing, to find gaps and merge files."""

PUT_CHECK_INTERVAL_S = 600.0
"""How often a follower checks that its credentials would let it upload."""

OWNERSHIP_VALID_S = 5.0
"""How long a node writes without reading the owner record again."""

MERGE_GRACE_S = 60.0
"""How long files outlive the file that replaces them, so that no listing misses both."""

SILENCE_S_MAX = 180.0
"""After this long without a response, the archive counts as failed. A hung mount gives no error."""

STOP_TIMEOUT_S = 1.0
"""How long a node that stops waits for its last upload."""

OWNER_SILENCE_S = 150.0
"""How long a take-over watches the key.

A running owner rotates it every ``CHECK_INTERVAL_S``. After a failover it can stay unchanged for
two intervals, because the first rotation of a first-time leader only proposes a key.
"""

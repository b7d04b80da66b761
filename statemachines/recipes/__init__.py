"""Coordination recipes: locks, elections, semaphores, barriers, counters, queues and registries.

Each recipe is implemented on the client side, with transactions and watches on the configuration
store. Its coroutines await only the client, so the same code runs on trio, on asyncio and, through
``paxos.blocking``, in plain threads.
"""

DEFAULT_TTL_S = 10.0
"""The default lease duration, which limits how long a dead process can block others."""

RENEWALS_PER_TTL = 3
"""The number of renewals per lease duration."""

TRUSTED_TTL_FRACTION = 0.9
"""The fraction of a lease's duration that its holder relies on, allowing for 10% clock drift."""

"""The client by its earlier import path; it lives in ``paxos.client``."""

from paxos.client.administering import ADMIN_TIMEOUT_S
from paxos.client.client import (
    DEFAULT_OPTIONS,
    Answer,
    Client,
    LevelName,
    running,
)
from paxos.client.outcomes import (
    NoReplicaReachable,
    OutcomeUnknown,
    RequestFailed,
    RequestRefused,
)
from paxos.client.survey import node_status

__all__ = [
    "ADMIN_TIMEOUT_S",
    "DEFAULT_OPTIONS",
    "Answer",
    "Client",
    "LevelName",
    "NoReplicaReachable",
    "OutcomeUnknown",
    "RequestFailed",
    "RequestRefused",
    "node_status",
    "running",
]

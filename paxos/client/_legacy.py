"""The names that release 0.2.0 exported from ``paxos.runtime.client``."""

from paxos.client.admin.discovery import node_status
from paxos.client.admin.methods import ADMIN_TIMEOUT_S
from paxos.client.client import DEFAULT_OPTIONS, Answer, Client, LevelName, running
from paxos.errors import NoReplicaReachable, OutcomeUnknown, RequestFailed, RequestRefused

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

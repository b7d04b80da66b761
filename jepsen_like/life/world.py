"""What events and checks share: the chain, its traffic, and what the operator expects of them."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass, field

import paxos
from jepsen_like.life.builds import Build
from jepsen_like.life.chain import RETENTION_S, Chain
from jepsen_like.life.ledger import Ledger, Row
from jepsen_like.life.programs.shop import ListSales
from jepsen_like.life.traffic import Traffic
from paxos import typed


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """A Unix time at which no sale was in flight, with the code and the sales of that time."""

    time: float
    build: Build
    sales: frozenset[int]
    is_deployment_held: bool


@dataclass(slots=True)
class World:
    """One life.

    Attributes:
        chain: The processes.
        traffic: The tills.
        ledger: What the tills were told.
        rng: The events' choices.
        report: Records the name and the details of a violation after which the life can go on.
        checkpoints: The times that a restore may choose, one before each event.
        archived_sales: The sales that the archive is known to have.
        retention_s: The retention period that the operator has last set.
        held_version: The version that ``paxos upgrade --hold`` keeps in force, or None.
        revoked_credentials: The variables with which each dismissed client connected.
        previous_archives: The locations that the running cluster has moved its archive from.
        discarding_sites: The sites whose operator gives up what the latest restore has lost.
    """

    chain: Chain
    traffic: Traffic
    ledger: Ledger
    rng: random.Random
    report: Callable[[str, str], None]
    checkpoints: list[Checkpoint] = field(default_factory=list)
    archived_sales: frozenset[int] = frozenset()
    retention_s: int = RETENTION_S
    held_version: int | None = None
    revoked_credentials: dict[str, dict[str, str]] = field(default_factory=dict)
    previous_archives: list[str] = field(default_factory=list)
    discarding_sites: set[str] = field(default_factory=set)

    def connect(self, urls: str = "") -> paxos.blocking.Client:
        """Open a new client, so that a check does not depend on those under test."""
        chain = self.chain
        return paxos.blocking.open_client(
            urls or chain.peers, tls_cert=chain.certificate("admin"), timeout=chain.timeout_s
        )

    def read_rows(self) -> list[Row]:
        """Return the cluster's sales."""
        with self.connect() as client:
            return [Row(*row) for row in typed.BlockingClient(client, "shop").read(ListSales())]

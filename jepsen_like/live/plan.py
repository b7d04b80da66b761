"""The parameters of a live run, and the loads and phase durations derived from them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from random import Random
from typing import Literal

from jepsen_like.live.generator import (
    FinalOp,
    Generator,
    KeyRotation,
    Limit,
    Mix,
    RandomOps,
    Stagger,
)
from jepsen_like.workload.base import Workload

FAULT_FREE_FRACTION = 0.1
"""Fraction of the run for each fault-free ("calm") phase, before and after the faults."""

FAULT_FREE_MIN_S = 1.0

SHORT_TIMEOUT_THREAD_STRIDE = 3
SHORT_TIMEOUT_FACTOR = 0.15
"""The factor by which one in every ``SHORT_TIMEOUT_THREAD_STRIDE`` threads shortens its timeout."""

SECONDARY_THREADS = 3
SECONDARY_RATE_FRACTION = 0.1
"""The secondary load's rate, as a fraction of the main load's."""

HEAL_TIMEOUT_S = 30.0
"""Time limit for electing a leader after all faults have ended."""

FINAL_READS_TIMEOUT_S = 60.0
"""Total time limit for the final operations."""


@dataclass(frozen=True, slots=True)
class Plan:
    """The parameters of one live run.

    Attributes:
        workload: The workload.
        machine: The ``module:Class`` of the state machine under test.
        kinds: The fault types.
        seconds: The duration of the load, including both calm phases.
        seed: Determines the harness's random choices, but not the cluster's timing.
        replicas: Number of nodes.
        threads: Maximum number of concurrent operations.
        keys: Number of keys in use at a time.
        key_operations: Operations per key before it is replaced, or None for the workload's
            default.
        rate: Target number of operations started per second.
        timeout_s: The operation timeout. See ``thread_timeout_s``.
        transport: The transport for nodes and clients.
        network: How network faults are injected: by a proxy or in network namespaces.
        gateways: Number of etcd gateways that the load uses, or 0 for the native client.
    """

    workload: Workload
    machine: str
    kinds: tuple[str, ...]
    seconds: float
    seed: int
    replicas: int = 3
    threads: int = 16
    keys: int = 6
    key_operations: int | None = None
    rate: float = 400.0
    timeout_s: float = 4.0
    transport: Literal["tcp", "ws"] = "tcp"
    network: Literal["proxy", "namespaces"] = "proxy"
    gateways: int = 0

    @property
    def fault_free_s(self) -> float:
        """The duration of each calm phase. Without faults, the whole run is one calm phase."""
        if not self.kinds:
            return self.seconds
        return min(self.seconds / 3, max(FAULT_FREE_MIN_S, FAULT_FREE_FRACTION * self.seconds))

    @property
    def fault_phase_s(self) -> float:
        """The duration of the fault phase."""
        return self.seconds - 2 * self.fault_free_s

    def thread_timeout_s(self, thread: int) -> float:
        """Return a thread's operation timeout during the fault phase.

        Some threads time out before a failover can complete. This produces unknown outcomes, which
        are a common source of bugs.
        """
        has_short_timeout = thread % SHORT_TIMEOUT_THREAD_STRIDE == 0
        return self.timeout_s * (SHORT_TIMEOUT_FACTOR if has_short_timeout else 1.0)

    @property
    def secondary_load(self) -> Plan | None:
        """The plan of the secondary load, or None."""
        if self.workload.beside is None:
            return None
        rate = self.rate * SECONDARY_RATE_FRACTION
        return replace(self, workload=self.workload.beside, threads=SECONDARY_THREADS, rate=rate)

    def rng(self, purpose: str) -> Random:
        """Return an independent random stream for ``purpose``."""
        return Random(f"{self.seed} {purpose}")

    def load(self) -> Generator:
        """Return the endless generator of the load."""
        if not self.workload.keyed:
            return Stagger(1 / self.rate, RandomOps(self.workload, None))
        return Stagger(1 / self.rate, KeyRotation(self.keys, self._make_key_generator))

    def _make_key_generator(self, key: str) -> Generator:
        return Limit(
            self.key_operations or self.workload.key_operations, RandomOps(self.workload, key)
        )

    def final_operations(self, keys: Sequence[str | None]) -> Generator:
        """Return a generator of the final operations on ``keys``."""
        return Mix(tuple(FinalOp(self.workload, key) for key in keys))

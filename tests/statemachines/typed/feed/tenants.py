"""Test support: a machine whose dictionary is published, and which has a timer."""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import count

import paxos
from paxos import typed

PREFIX = "shared/blocked/"

_numbers = count()


@dataclass
class Tenants(typed.State):
    blocked: dict[str, str] = field(default_factory=dict)
    next_id: int = 0
    pardon_at: int | None = None

    def skip_numbers(self, least: int) -> None:
        self.next_id = least

    def due(self) -> int | None:
        return self.pardon_at

    def pass_time(self, at: paxos.Stamp) -> None:
        if self.pardon_at is not None and at.time >= self.pardon_at:
            self.blocked.clear()
            self.pardon_at = None


@dataclass(frozen=True)
class Block(typed.Command[Tenants, None]):
    """None unblocks a tenant, and "?" gives each replica of this process another reason."""

    reasons: dict[str, str | None]

    def apply(self, state: Tenants, at: paxos.Stamp) -> None:
        for tenant, reason in self.reasons.items():
            if reason is None:
                del state.blocked[tenant]
            else:
                state.blocked[tenant] = str(next(_numbers)) if reason == "?" else reason


@dataclass(frozen=True)
class PardonSoon(typed.Command[Tenants, None]):
    def apply(self, state: Tenants, at: paxos.Stamp) -> None:
        state.pardon_at = at.time + 1000


def machine(feed=("blocked", "next_id")):
    return typed.Machine(Tenants, Block, PardonSoon, feed=feed, check_determinism=False)


def publish(client, prefix=PREFIX):
    return typed.publish(client, "tenants", machine(), "blocked", prefix)


async def published(client):
    return {each.key.removeprefix(PREFIX): each.value for each in await client.config.list(PREFIX)}

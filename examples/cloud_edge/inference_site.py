"""A site's inference server. Its client is that of the site's edge, so it works offline."""

import asyncio
from dataclasses import dataclass, field

from control_plane import RecordUsage

import paxos
from paxos import typed


@dataclass
class Site:
    name: str
    client: paxos.Client
    runtime: str = "v1"
    blocked: set[str] = field(default_factory=set)

    async def infer(self, tenant: str) -> str:
        if tenant in self.blocked:
            return "refused"
        # The edge stores the command on its disk, and uploads it exactly once.
        await typed.Client(self.client, "platform").send(RecordUsage(tenant, self.name))
        return f"served by {self.runtime}"

    async def run(self) -> None:
        """Follow the site's settings, and keep reporting: a rollout takes silence for a crash."""
        while True:
            entries = await self.client.config.list("blocked/")
            self.blocked = {entry.key.removeprefix("blocked/") for entry in entries}
            self.runtime = (await self.client.config.get(f"{self.name}/runtime")).value or "v1"
            is_healthy = self.runtime in ("v1", "v2")  # stands in for a self-test
            await self.client.fleet.report(
                self.name, health="ok" if is_healthy else "bad", runs={"runtime": self.runtime}
            )
            await asyncio.sleep(0.5)

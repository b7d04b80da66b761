"""Edits of the shop, and their deployment."""

from __future__ import annotations

from tests.evolution.rollout import NODES, Rollout


async def deploy(rollout: Rollout, source: str, nodes=NODES) -> None:
    for node in nodes:
        assert await rollout.deploy(node, source) == ""


STATE = "    stock: dict[str, int] = field(default_factory=dict)\n"
MACHINE = "def machine():"
MIGRATION = """@dataclass(frozen=True)
class Migrations(typed.Query[Shop, int]):
    def answer(self, shop: Shop) -> int:
        return shop.migrations


def migrate(shop: Shop, at: Stamp) -> None:
    shop.migrations += 1


"""
VERSION_2 = {
    STATE: STATE + "    migrations: int = 0\n",
    MACHINE: MIGRATION + MACHINE,
    "Discard, Stock)": "Discard, Stock, Migrations, version=2, migrate=migrate)",
}

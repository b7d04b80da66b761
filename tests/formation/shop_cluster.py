"""Three processes with their own copies of the shop, and a ledger of what clients were told."""

from __future__ import annotations

import tempfile
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import Any

import paxos
from paxos import typed
from paxos.cli.exits import Exit
from tests.formation import shop
from tests.formation.deployment import TIMEOUT_S, Deployment
from tests.formation.shop import Orders, PlaceOrder

# These differ only for an empty order, and none declares a new version.
ORIGINAL = Path(shop.__file__).read_text()
REJECTING = ORIGINAL.replace("count < 0", "count <= 0")
SKIPPING = ORIGINAL.replace("+= 1", "+= 1 if self.count else 100")
NONDETERMINISTIC = SKIPPING.replace("else 100", 'else __import__("os").getpid()')
EMPTY_ORDER = PlaceOrder("empty", 0)

MACHINE = "tests.formation.shop_loader:machine"
DISPUTED_TIMEOUT_S = 3.0
LOAD_CLIENTS = 3
LOAD_PAUSE_S = 0.05


class ShopCluster:
    """The hosts a, b and c.

    Attributes:
        ledger: The acknowledged order number of each customer, or None for a rejection.
        failures: The error of each order that got no result.
        variables: What to add to the environment of a host's node, from its next start.
    """

    def __init__(self, hosts: Deployment) -> None:
        self.hosts = hosts
        self.ledger: dict[str, int | None] = {}
        self.failures: dict[str, paxos.PaxosError] = {}
        self.variables: dict[str, dict[str, str]] = {}
        self._customers = count()

    # --- the operator ---

    def form(self, *sources: str) -> list[str]:
        """Start the cluster, and return its hosts with the leader last."""
        for name, source in zip("abc", sources or [ORIGINAL] * 3, strict=True):
            self.start(name, source)
        self.hosts.healthy("abc")
        return sorted("abc", key=self.leads)

    def start(self, name: str, source: str) -> None:
        code = tempfile.mkdtemp(prefix="code-", dir=self.hosts.root)
        Path(code, "deployed_shop.py").write_text(source)
        environment = {**self.hosts.environment(name), "SHOP_CODE": code}
        environment |= self.variables.get(name, {})
        self.hosts.launch(name, ["serve", "--machine", f"shop={MACHINE}"], environment)

    def stop(self, name: str) -> None:
        self.hosts.processes[name].terminate()
        assert self.hosts.exit_status(name) == 0, self.hosts.log(name)

    def deploy(self, names: str, source: str) -> None:
        for name in names:
            self.stop(name)
            self.start(name, source)
            self.wait_for_check()

    def run(self, *words: Any, status: int = 0) -> str:
        output = self.hosts.run("a", *words, status=status)
        print("$ paxos", *words, f"\n{output}")
        return output

    def wait_for_check(self) -> None:
        """Wait until ``paxos status --check`` passes."""

        def passes() -> bool:
            self.hosts.launch("check", ["status", "--check"], self.hosts.environment("a"))
            return self.hosts.exit_status("check") == 0

        self.hosts.until(lambda: all(map(self.status, "abc")))
        self.hosts.until(passes)

    def status(self, name: str) -> dict[str, Any]:
        """Return a running node's status, which is empty until it accepts clients."""
        assert self.hosts.processes[name].poll() is None, self.hosts.log(name)
        status = self.hosts.status(name)
        return {} if isinstance(status, str) else status

    def node_id(self, name: str) -> int:
        return self.status(name)["node"]

    def leads(self, name: str) -> bool:
        return self.status(name).get("role") == "leader"

    def make_leader(self, name: str) -> None:
        self.hosts.transfer_leadership(self.node_id(name))
        self.hosts.until(lambda: self.leads(name))

    def confirmation(self, name: str, field: str) -> Any:
        return (self.status(name).get("confirmation") or {}).get(field)

    def wait_until_outvoted(self, name: str) -> None:
        others = "abc".replace(name, "")
        self.hosts.until(lambda: self.confirmation(name, "standing") == "outvoted")
        self.hosts.until(lambda: all(self.confirmation(n, "refusal") == "" for n in others))
        report = self.run("status", "--check", status=Exit.DIVERGED)
        assert f"no write is lost. Restart node {self.node_id(name)} with" in report

    def wait_until_held(self, names: str) -> None:
        self.hosts.until(
            lambda: all(" in slot " in (self.confirmation(n, "refusal") or "") for n in names)
        )
        report = self.run("status", "--check", status=Exit.DIVERGED)
        assert "the command was ['PlaceOrder', {'customer': 'empty', 'count': 0" in report
        assert "paxos snapshot --keep-results-of" in report

    # --- the clients ---

    def connect(self, names: str = "abc") -> Any:
        return paxos.blocking.open_client(self.hosts.listed(names), timeout=TIMEOUT_S)

    def place(self, order: PlaceOrder, **options: Any) -> int | paxos.PaxosError | None:
        """Submit an order, and record and return its outcome."""
        with self.connect() as client:
            return self._place(client, order, **options)

    def place_disputed(self, order: PlaceOrder, key: str | None = None) -> None:
        """Submit an order that is logged, but on whose result no majority agrees."""
        with self.connect() as client:
            client.config.put("session", "open")  # so that the timeout covers no election
            outcome = self._place(client, order, key=key, timeout=DISPUTED_TIMEOUT_S)
        assert isinstance(outcome, paxos.OutcomeUnknown), outcome

    def _place(self, client: Any, order: PlaceOrder, **options: Any) -> Any:
        try:
            number = typed.BlockingClient(client, "shop").submit(order, **options)
        except paxos.CommandFailed as error:
            if "invalid count" not in str(error):
                raise
            number = None
        except (paxos.RequestRefused, paxos.OutcomeUnknown) as error:
            self.failures[order.customer] = error
            return error
        assert self.ledger.setdefault(order.customer, number) == number
        return number

    @contextmanager
    def under_load(self) -> Iterator[None]:
        """Place orders throughout the block, and then verify the cluster."""
        stopping = threading.Event()

        def place_orders() -> None:
            with paxos.blocking.open_client(self.hosts.listed("abc")) as client:
                while not stopping.wait(LOAD_PAUSE_S):
                    self._place(client, self._next_order())

        with ThreadPoolExecutor(LOAD_CLIENTS) as pool:
            clients = [pool.submit(place_orders) for _ in range(LOAD_CLIENTS)]
            try:
                self.wait_for_orders()
                yield
                self.wait_for_orders()
            finally:
                stopping.set()
                for each in clients:
                    each.result()
        self.verify()

    def _next_order(self) -> PlaceOrder:
        return PlaceOrder(f"customer {next(self._customers)}", 1)

    def wait_for_orders(self) -> None:
        wanted = len(self.ledger) + 3 * LOAD_CLIENTS
        self.hosts.until(lambda: len(self.ledger) >= wanted)

    def verify(self) -> None:
        """Check that the cluster is healthy and serves, and that every node matches the ledger."""
        self.wait_for_check()
        assert isinstance(self.place(self._next_order()), int), self.failures
        unknown = {c for c, e in self.failures.items() if isinstance(e, paxos.OutcomeUnknown)}
        slot = max(self.status(name)["applied_through"] for name in "abc")
        self.hosts.until(lambda: all(self.status(n)["applied_through"] >= slot for n in "abc"))
        for name in "abc":
            with self.connect(name) as client:
                stored = typed.BlockingClient(client, "shop").read(Orders(), level="local")
            assert {customer: stored.get(customer) for customer in self.ledger} == self.ledger
            assert stored.keys() - self.ledger.keys() <= unknown
        print(f"{len(self.ledger)} acknowledged, {len(self.failures)} failed")
        print(*{repr(error) for error in self.failures.values()}, sep="\n")

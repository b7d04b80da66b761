"""The tills: long-lived clients that make sales, and record them in the ledger and the history."""

from __future__ import annotations

import random
import threading
from concurrent.futures import Future, ThreadPoolExecutor

import paxos
from jepsen_like.history import EntryType
from jepsen_like.life.chain import RETENTION_S, SITES, Chain
from jepsen_like.life.ledger import OFFICE, Ledger, Sale
from jepsen_like.life.programs.shop import Sell
from jepsen_like.live.recorder import Recorder
from jepsen_like.outcome import Violation
from paxos import typed

TILLS = (OFFICE, *SITES)
REQUEST_TIMEOUT_S = 3.0
SALE_INTERVAL_S = 2.5
INVALID_FRACTION = 0.1


class Traffic:
    """One till at the office and one at each site. Each has at most one sale in flight."""

    def __init__(self, chain: Chain, ledger: Ledger, recorder: Recorder, seed: int) -> None:
        self._chain = chain
        self._ledger = ledger
        self._recorder = recorder
        self._rng = random.Random(seed)
        self._clients = {till: self._connect(till) for till in TILLS}
        self._till_locks = {till: threading.Lock() for till in TILLS}
        self._recorder_lock = threading.Lock()
        self._receipts: dict[int, tuple[Sale, typed.BlockingReceipt[tuple[int, str]]]] = {}
        self._pool = ThreadPoolExecutor(len(TILLS))
        self._sellers: list[Future[None]] = []
        self._pausing = threading.Event()

    def shop(self, till: str) -> typed.BlockingClient:
        """Return a till's client."""
        return typed.BlockingClient(self._clients[till], "shop")

    def restart(self, till: str) -> None:
        """Replace a till's client, as a restart of its program would."""
        with self._till_locks[till]:
            self.drop_receipts(till)
            self._clients[till].close()
            self._clients[till] = self._connect(till)

    def resume(self) -> None:
        """Sell in the background."""
        if not self._sellers:
            self._pausing.clear()
            self._sellers = [self._pool.submit(self._keep_selling, till) for till in TILLS]

    def pause(self) -> None:
        """Stop selling in the background, and wait for the sales in flight."""
        self._pausing.set()
        while self._sellers:
            self._sellers.pop().result()

    def close(self) -> None:
        """Stop selling, and close the clients."""
        self._pausing.set()
        self._pool.shutdown()
        for client in self._clients.values():
            client.close()

    def sell(
        self, till: str, kind: type[Sell] = Sell, *, is_valid: bool = True, photo: bytes = b""
    ) -> Exception | None:
        """Make one sale, and return the error if it was not acknowledged."""
        with self._till_locks[till]:
            sale = self._ledger.add(till, self._rng.randrange(10_000) if is_valid else -1)
            tags = self._rng.sample(["lamp", "gift", "new"], 2)
            command = kind(sale.number, sale.cents, tags, photo)
            with self._recorder_lock:
                invocation = self._recorder.invoke(sale.number, "sell", till, sale.cents)
            outcome: EntryType = "ok"
            failure = None
            try:
                self._deliver(sale, command)
            except (paxos.PaxosError, paxos.CommandFailed) as error:
                outcome, failure = "info", error
            with self._recorder_lock:
                self._recorder.end(
                    invocation, outcome, sale.cents, None if failure is None else repr(failure)
                )
            return failure

    def import_sales(self, count: int) -> None:
        """Make sales at the office with ``submit_many``."""
        with self._till_locks[OFFICE]:
            added = (self._ledger.add(OFFICE, cents) for cents in range(count))
            sales = {sale.number: sale for sale in added}
            self.shop(OFFICE).submit_many(
                (Sell(sale.number, sale.cents, ["lamp"]) for sale in sales.values()),
                timeout=self._chain.timeout_s,
                on_result=lambda command, result: _note_result(sales[command.number], result),
            )

    def collect_receipts(self, site: str) -> Exception | None:
        """Record the results of a site's sales. Return the error if one has no result yet."""
        for sale, receipt in list(self._receipts.values()):
            if sale.till != site:
                continue
            try:
                _note_result(sale, receipt.result(timeout=REQUEST_TIMEOUT_S))
            except typed.ResultNotKept:
                pass  # a purge erased it. The sale itself is still required
            except paxos.CommandFailed as error:
                if sale.cents >= 0:
                    raise Violation("a valid sale was rejected", f"{sale}: {error}") from error
            except paxos.PaxosError as error:
                return error
            del self._receipts[sale.number]
        return None

    def drop_receipts(self, site: str) -> None:
        """Stop asking for the results of a site's sales so far."""
        for sale, _ in list(self._receipts.values()):
            if sale.till == site:
                del self._receipts[sale.number]

    def _connect(self, till: str) -> paxos.blocking.Client:
        if till != OFFICE:
            return paxos.blocking.open_client(self._chain.url(till), timeout=REQUEST_TIMEOUT_S)
        return paxos.blocking.open_client(
            self._chain.peers, tls_cert=self._chain.certificate("admin"), timeout=REQUEST_TIMEOUT_S
        )

    def _deliver(self, sale: Sale, command: Sell) -> None:
        shop = self.shop(sale.till)
        if sale.till != OFFICE:
            self._receipts[sale.number] = sale, shop.send(command)
            sale.is_acknowledged = True
            return
        for _ in range(2):  # the second is a retry, which must change nothing
            _note_result(sale, shop.submit(command, key=str(sale.number), key_ttl=RETENTION_S))

    def _keep_selling(self, till: str) -> None:
        while not self._pausing.wait(self._rng.uniform(0, 2 * SALE_INTERVAL_S)):
            self.sell(till, is_valid=self._rng.random() > INVALID_FRACTION)


def _note_result(sale: Sale, result: tuple[int, str]) -> None:
    sale.is_acknowledged = True
    sale.invoices, sale.uuid = {result[0]}, result[1]

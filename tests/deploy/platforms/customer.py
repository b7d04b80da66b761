"""Keyed orders until SIGTERM, and then their audit: ``python customer.py HOST:PORT...``.

An attempt may take far longer than a drain may pause a write, so no retry hides a stalled replica.
"""

import itertools
import json
import signal
import sys
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from http.client import HTTPException
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

STOCK = 1_000_000
INTERVAL_S = 0.25
TIMEOUT_S = 90
DRAIN_PAUSE_MAX_S = 3.0
STEP_FILE = Path("/run/step")

Order = dict[str, Any]
failed_attempts: Counter[str] = Counter()


def call(hosts: Iterator[str], method: str, path: str, key: str = "") -> Any:
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        url, headers = f"http://{next(hosts)}{path}", {"Idempotency-Key": key}
        try:
            with urlopen(Request(url, headers=headers, method=method), timeout=30) as response:
                return json.load(response)
        except OSError, HTTPException:
            if time.monotonic() > deadline:
                raise
            failed_attempts[STEP_FILE.read_text()] += 1
            time.sleep(0.05)


def buy(hosts: Iterator[str], number: int) -> Order:
    return call(hosts, "POST", f"/orders?email={number}@example.org&sku=lamp", f"cart-{number}")


def find_problem(acknowledged: list[Order], stored: list[Order]) -> str:
    """Compare the orders. The migration adds a cent to each order that was placed before it."""
    if Counter(each["id"] for each in stored) != Counter(each["id"] for each in acknowledged):
        return f"{len(stored)} stored orders differ from {len(acknowledged)} acknowledged ones"
    if wrong := [each for each in stored if each["receipts"] != 1]:
        return f"{len(wrong)} orders lack exactly one receipt, such as {wrong[0]}"
    cents = {each["id"]: each["cents"] for each in stored}
    fees = (cents[each["id"]] - each["cents"] for each in acknowledged)
    if (runs := [fee for fee, _ in itertools.groupby(fees)]) != [1, 0]:
        return f"the migration did not run once amid the orders: their fees are {runs}"
    return ""


def audit(hosts: Iterator[str], orders: list[Order]) -> None:
    for number, order in list(enumerate(orders))[::10]:
        assert buy(hosts, number) == order, f"a retry of {order} had another result"
    deadline = time.monotonic() + TIMEOUT_S
    for _ in range(12):  # a Service picks a pod at random
        host = itertools.repeat(next(hosts))
        while problem := find_problem(orders, call(host, "GET", "/orders")):
            if time.monotonic() > deadline:
                sys.exit(problem)
            time.sleep(1)  # a receipt may still be in the queue
    assert call(hosts, "POST", "/stock/lamp?count=1", "last") == STOCK - len(orders) + 1
    print(f"{len(orders)} orders, their receipts and the migration each took effect once")


def main(hosts: Iterator[str]) -> None:
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    call(hosts, "POST", f"/stock/lamp?count={STOCK}", "first")
    orders: list[Order] = []
    durations: dict[str, list[float]] = defaultdict(list)
    while not stop.wait(INTERVAL_S):
        step, began = STEP_FILE.read_text(), time.monotonic()
        orders.append(buy(hosts, len(orders)))
        durations[step].append(time.monotonic() - began)
    print("writes  retries  longest  step")
    for step, each in durations.items():
        print(f"{len(each):6}  {failed_attempts[step]:7}  {max(each):5.2f} s  {step.strip()}")
    audit(hosts, orders)
    for step, each in durations.items():
        if step.startswith("drain") and max(each) > DRAIN_PAUSE_MAX_S:
            sys.exit(f"{step.strip()}: a write took over {DRAIN_PAUSE_MAX_S:g} s")


if __name__ == "__main__":
    main(itertools.cycle(sys.argv[1:]))

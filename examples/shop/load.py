"""Places orders until it is stopped, then checks that each exists once and has one receipt.

python load.py 7004 7005 7006
"""

import itertools
import json
import signal
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from typing import Any
from uuid import uuid4

TIMEOUT_S = 60


def call(ports: Iterator[int], method: str, path: str) -> Any:
    """Send a request to one process after another, with the same key, until one succeeds."""
    headers, deadline = {"Idempotency-Key": str(uuid4())}, time.monotonic() + TIMEOUT_S
    failure: object = None
    while time.monotonic() < deadline:
        try:
            with closing(HTTPConnection("127.0.0.1", next(ports), timeout=30)) as connection:
                connection.request(method, path, headers=headers)
                response = connection.getresponse()
                if response.status == 200:
                    return json.load(response)
                failure = response.read()
        except (OSError, HTTPException) as error:
            failure = error
        time.sleep(0.05)
    sys.exit(f"{method} {path} failed for {TIMEOUT_S} s: {failure}")


def count_wrong(port: int, sku: str, emails: list[str]) -> int:
    """Return how many customers lack exactly one order with exactly one receipt."""
    receipts: dict[str, list[int]] = {email: [] for email in emails}
    for order in call(itertools.repeat(port), "GET", "/orders"):
        if order["sku"] == sku:
            receipts[order["email"]].append(order["receipts"])
    return sum(each != [1] for each in receipts.values())


def main(ports: list[int]) -> bool:
    stop = threading.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: stop.set())
    rotation, sku = itertools.cycle(ports), uuid4().hex
    call(rotation, "POST", f"/stock/{sku}?count=1000000")
    emails: list[str] = []
    while not stop.wait(0.1):
        emails.append(f"{len(emails)}@example.org")
        call(rotation, "POST", f"/orders?email={emails[-1]}&sku={sku}")
    is_intact, deadline = bool(emails), time.monotonic() + TIMEOUT_S
    for port in ports:
        while (wrong := count_wrong(port, sku, emails)) and time.monotonic() < deadline:
            time.sleep(0.2)  # the last receipts are still in the queue
        print(f"port {port}: {len(emails)} orders with receipts, {wrong} lost or duplicated")
        is_intact = is_intact and not wrong
    return is_intact


if __name__ == "__main__" and sys.argv[1:]:
    sys.exit(0 if main([int(port) for port in sys.argv[1:]]) else 1)

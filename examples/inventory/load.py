"""Writes to the service until it is stopped, then checks that every acknowledged write is there.

python load.py 7004 7005 7006
"""

import itertools
import json
import signal
import sys
import threading
from http.client import HTTPConnection, HTTPException
from typing import Any


def call(port: int, method: str, path: str) -> Any:
    """Return the JSON response, or None if the server is down or the request fails."""
    connection = HTTPConnection("127.0.0.1", port, timeout=30)
    try:
        connection.request(method, path)
        response = connection.getresponse()
        return json.load(response) if response.status == 200 else None
    except (OSError, HTTPException):
        return None
    finally:
        connection.close()


def main(ports: list[int]) -> bool:
    stop = threading.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: stop.set())
    acknowledged: list[str] = []
    for count, port in enumerate(itertools.cycle(ports)):
        if stop.wait(0.005):  # at most 200 writes per second
            break
        if call(port, "POST", f"/stock/item-{count}?count=1") is not None:
            acknowledged.append(f"item-{count}")
    is_intact = bool(acknowledged)
    for port in ports:
        stock = call(port, "GET", "/stock") or {}
        wrong = sum(stock.get(sku) != 1 for sku in acknowledged)
        print(f"port {port}: {len(acknowledged)} acknowledged writes, {wrong} lost or duplicated")
        is_intact = is_intact and not wrong
    return is_intact


if __name__ == "__main__" and sys.argv[1:]:
    sys.exit(0 if main([int(port) for port in sys.argv[1:]]) else 1)

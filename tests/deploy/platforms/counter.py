"""A client that counts until a file exists: ``python counter.py URL FILE``. Any error ends it."""

import sys
import time
from pathlib import Path

import paxos


def main(url: str, stop_file: str) -> None:
    durations: list[float] = []
    with paxos.blocking.open_client([url]) as client:
        while not Path(stop_file).exists():
            began = time.monotonic()
            value = client.counter("writes").add()
            durations.append(time.monotonic() - began)
            assert value == len(durations), f"write {len(durations)} returned {value}"
            time.sleep(0.2)
    print(f"{len(durations)} writes took effect once; the longest took {max(durations):.2f} s")


if __name__ == "__main__":
    main(*sys.argv[1:])

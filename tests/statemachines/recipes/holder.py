"""A process that takes a lock for each line it reads, and writes under it until that is refused."""

from __future__ import annotations

import json
import sys

import paxos.blocking

SECONDS = 1.0


def main(config: str) -> None:
    with paxos.blocking.open_client(config, timeout=60) as client:
        for _ in sys.stdin:
            lock = client.lock("it", seconds=SECONDS)
            lock.acquire()
            print_json(token=lock.token)
            written = 0
            while (done := client.config.transaction(lock.guard, put={"it": lock.token})).succeeded:
                written = done.revision
            print_json(written=written, held=lock.held)
            lock.release()


def print_json(**fields: object) -> None:
    print(json.dumps(fields), flush=True)


if __name__ == "__main__":
    main(sys.argv[1])

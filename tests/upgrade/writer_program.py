"""A client that writes until SIGTERM, prints each acknowledged key, and dies of any failure."""

import signal
import sys
import threading
from itertools import count

import paxos

if __name__ == "__main__":
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    with paxos.blocking.open_client(timeout=60) as client:
        for number in count():
            client.config.put(key := f"{sys.argv[1]}/{number}", number)
            print(key, flush=True)
            if stop.wait(0.02):
                break

"""One of the floor's three processes: ``python -m benchmarks.peers.floor_server NODE PORT...``.

A client sends ``[is_read, items]`` and is sent the results. The leader sends followers a batch of
commands, and gets a byte for it once it is durable; to confirm reads it sends one of them nil.
"""

from __future__ import annotations

import gc
import os
import select
import socket
import sys
import time
from collections import deque
from typing import Any

from msgpack import Packer, Unpacker

from benchmarks.support.children import HOST
from paxos.core.state_machine import Stamp
from paxos.service import GC_THRESHOLDS
from statemachines.edge_config.machine import EdgeConfig

LOG_BYTES = 16 * 1024 * 1024
BLOCK = 4096
RECEIVE_BYTES = 64 * 1024
VOTE, CONFIRMATION = b"v", b"c"
AT = Stamp(1, 0, 0)

Requests = list[tuple[socket.socket, Any]]
"""Clients, each with commands or queries."""

pack = Packer().pack


class Log:
    """A preallocated circular file, which has the cheapest fsync."""

    def __init__(self, name: str) -> None:
        self._file = os.open(name, os.O_RDWR | os.O_CREAT)
        os.write(self._file, bytes(LOG_BYTES))
        os.fsync(self._file)
        self._offset = 0

    def write(self, data: bytes) -> None:
        """Make bytes durable."""
        data += bytes(-len(data) % BLOCK)
        if self._offset + len(data) > LOG_BYTES:
            self._offset = 0
        self._offset += os.pwrite(self._file, data, self._offset)
        os.fdatasync(self._file)  # some builds of Python lack RWF_DSYNC


def without_delay(sock: socket.socket) -> socket.socket:
    """Disable Nagle's algorithm on a socket, and return it."""
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return sock


def follow(port: int, log: Log) -> None:
    """Fsync, acknowledge and apply each batch."""
    machine, unpacker = EdgeConfig(), Unpacker(use_list=False)
    leader = without_delay(socket.create_server((HOST, port)).accept()[0])
    while data := leader.recv(RECEIVE_BYTES):
        unpacker.feed(data)
        batches = list(unpacker)
        if any(batches) or not batches:
            log.write(data)
        leader.sendall(b"".join(VOTE if batch else CONFIRMATION for batch in batches))
        for batch in filter(None, batches):
            machine.apply_all(batch, AT)


class Leader:
    """Responds to requests once one follower has acknowledged them."""

    def __init__(self, followers: list[socket.socket], log: Log) -> None:
        self._log = log
        self._machine = EdgeConfig()
        self._votes = dict.fromkeys(followers, 0)
        self._decided = 0
        self._proposed: deque[Requests] = deque()
        self._confirming: Requests = []
        self._writes: Requests = []
        self._reads: Requests = []

    def serve(self, listener: socket.socket) -> None:
        """Run the event loop forever."""
        poll, unpackers = select.epoll(), {}
        sockets = {each.fileno(): each for each in (listener, *self._votes)}
        for number in sockets:
            poll.register(number, select.EPOLLIN)
        while True:
            for number, _ in poll.poll():
                sock = sockets[number]
                if sock is listener:
                    client = without_delay(listener.accept()[0])
                    sockets[client.fileno()], unpackers[client] = client, Unpacker(use_list=False)
                    poll.register(client, select.EPOLLIN)
                elif sock in self._votes:
                    self._receive(sock, sock.recv(RECEIVE_BYTES))
                elif not self._take(sock, unpackers[sock]):
                    poll.unregister(sock)  # it stays open for the answers that it will not read
            self._propose()

    def _take(self, client: socket.socket, unpacker: Unpacker) -> bool:
        try:
            data = client.recv(RECEIVE_BYTES)
        except ConnectionError:
            return False
        unpacker.feed(data)
        for is_read, items in unpacker:
            (self._reads if is_read else self._writes).append((client, items))
        return bool(data)

    def _receive(self, follower: socket.socket, data: bytes) -> None:
        self._votes[follower] += data.count(VOTE)
        while self._decided < self._votes[follower]:
            self._decided += 1
            for client, commands in self._proposed.popleft():
                _answer(client, self._machine.apply_all(commands, AT))
        if CONFIRMATION in data:
            confirmed, self._confirming = self._confirming, []
            for client, queries in confirmed:
                _answer(client, list(map(self._machine.query, queries)))

    def _propose(self) -> None:
        if self._reads and not self._confirming:
            self._confirming, self._reads = self._reads, []
            next(iter(self._votes)).sendall(pack(None))
        if self._writes:
            batch = pack([command for _, commands in self._writes for command in commands])
            for follower in self._votes:
                follower.sendall(batch)
            self._log.write(batch)
            self._proposed.append(self._writes)
            self._writes = []


def _answer(client: socket.socket, results: list[Any]) -> None:
    try:
        client.sendall(pack(results))
    except ConnectionError:
        pass  # a load ends by being killed


def _reach(port: int) -> socket.socket:
    while True:
        try:
            return without_delay(socket.create_connection((HOST, port)))
        except ConnectionRefusedError:
            time.sleep(0.05)


def main(node: int, *ports: int) -> None:
    """Serve until killed."""
    log = Log(f"floor-{node}.data")
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)
    if node:
        follow(ports[node], log)
    else:
        leader = Leader([_reach(port) for port in ports[1:]], log)
        leader.serve(socket.create_server((HOST, ports[0])))


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))

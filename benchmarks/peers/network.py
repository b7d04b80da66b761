"""A private network namespace in which every loopback packet can be delayed.

Many virtual machines' kernels lack ``tc netem``. Instead, a routing rule sends all outgoing packets
to a TUN device, and a relay process writes each one back after the delay. The servers need no
configuration for this, and their connections stay open when the delay starts or ends.

``python -m benchmarks.peers.network`` checks whether this machine supports it.
"""

from __future__ import annotations

import ctypes
import fcntl
import multiprocessing
import os
import select
import struct
import subprocess
import sys
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from benchmarks.peers.figures import DELAY_MS
from benchmarks.support.children import HOST, ClusterFailed

DEVICE = "delay0"
PACKET_BYTES = 65_535
"""The largest MTU of a TUN device, and one byte less than that of the loopback device."""

DRAIN_S = 0.05
"""Time for the relay to deliver its last packets. A lost one stalls its connection for 200 ms."""

CLONE_NEWNS, CLONE_NEWUSER, CLONE_NEWNET = 0x20000, 0x10000000, 0x40000000
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000

DETOUR = "priority 1 iif lo table 1"
"""Matches the packets that processes send, but not those that the relay writes back."""

EPHEMERAL_PORTS = Path("/proc/sys/net/ipv4/ip_local_port_range")
"""A setting of the network namespace, not of the machine."""

CLIENT_PORTS = (61_000, 65_000)
"""The source ports of the clients at one site. They are above the default ephemeral ports."""


def enter_namespaces(other_flags: int = 0) -> None:
    """Become root in new user and network namespaces, and in those of other ``CLONE_`` flags."""
    user, group = os.getuid(), os.getgid()
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWUSER | CLONE_NEWNET | other_flags):
        raise OSError(f"cannot create a network namespace: {os.strerror(ctypes.get_errno())}")
    Path("/proc/self/setgroups").write_text("deny")
    Path("/proc/self/uid_map").write_text(f"0 {user} 1")
    Path("/proc/self/gid_map").write_text(f"0 {group} 1")


class Network:
    """Moves this process and its future children into a new network namespace.

    This needs no privileges, but the process must have only one thread. It cannot be undone.
    """

    def __init__(self) -> None:
        self._delay_s = multiprocessing.RawValue(ctypes.c_double)  # shared with the relay
        enter_namespaces()
        self._device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        request = struct.pack("16sH22x", DEVICE.encode(), IFF_TUN | IFF_NO_PI)
        fcntl.ioctl(self._device, TUNSETIFF, request)
        # By default, the kernel drops packets with loopback addresses on other devices.
        for name, value in {"route_localnet": "1", "accept_local": "1", "rp_filter": "0"}.items():
            for device in ("all", DEVICE):
                Path("/proc/sys/net/ipv4/conf", device, name).write_text(value)
        _ip("link set lo up")
        _ip(f"link set {DEVICE} mtu {PACKET_BYTES} up")
        _ip(f"route add {HOST} dev {DEVICE} src {HOST} table 1")
        # The rule for local addresses has priority 0, and must come after the detour.
        _ip("rule add priority 2 table local")
        _ip("rule delete priority 0")

    @contextmanager
    def clients_beside(self, port: int) -> Iterator[None]:
        """Exempt the connections to ``port`` that are opened inside the context from the delay."""
        first, last = CLIENT_PORTS
        rules = [
            f"priority 0 {client} {first}-{last} {server} {port} table local"
            for client, server in (("sport", "dport"), ("dport", "sport"))
        ]
        # The servers' connections are already open, so they keep their ports outside this range.
        before = EPHEMERAL_PORTS.read_text()
        EPHEMERAL_PORTS.write_text(f"{first} {last}")
        for rule in rules:
            _ip(f"rule add {rule}")
        try:
            yield
        finally:
            EPHEMERAL_PORTS.write_text(before)
            for rule in rules:
                _ip(f"rule delete {rule}")

    def limit(self, mbit_per_s: float) -> None:
        """Give the delayed packets Ethernet's size, and one rate limit for both directions."""
        _ip(f"link set {DEVICE} mtu 1500 txqueuelen 10000")
        # The bucket holds 10 ms of traffic, because timers are late on a busy machine.
        bucket = f"burst {max(3000, round(mbit_per_s * 1250))} latency 100ms"
        _ip(f"qdisc add dev {DEVICE} root tbf rate {mbit_per_s}mbit {bucket}", "tc")
        # Or a connection would start with what TCP has learned about an undelayed one.
        Path("/proc/sys/net/ipv4/tcp_no_metrics_save").write_text("1")

    def set_delay(self, delay_ms: int) -> None:
        """Change the delay inside ``delayed``."""
        self._delay_s.value = delay_ms / 1000

    @contextmanager
    def delayed(self, delay_ms: int = DELAY_MS) -> Iterator[None]:
        """Delay every packet inside the context."""
        self.set_delay(delay_ms)
        relay = multiprocessing.get_context("fork").Process(target=self._relay, daemon=True)
        relay.start()
        try:
            _ip(f"rule add {DETOUR}")
            try:
                yield
            finally:
                _ip(f"rule delete {DETOUR}")
                time.sleep(DRAIN_S)
        finally:
            relay.kill()
            relay.join()

    def _relay(self) -> None:
        held: deque[tuple[float, bytes]] = deque()
        while True:
            wait_s = max(0.0, held[0][0] - time.monotonic()) if held else None
            # Unlike poll and epoll, select does not round its timeout up to a millisecond.
            if select.select([self._device], [], [], wait_s)[0]:
                packet = os.read(self._device, PACKET_BYTES)
                held.append((time.monotonic() + self._delay_s.value, packet))
            while held and held[0][0] <= time.monotonic():
                os.write(self._device, held.popleft()[1])


def _ip(arguments: str, program: str = "ip") -> None:
    environment = {**os.environ, "PATH": f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"}
    command = [program, *arguments.split()]
    result = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise ClusterFailed(f"{program} {arguments}: {result.stderr.strip()}")


def unavailable(check: str = "benchmarks.peers.network") -> str | None:
    """Return why this machine fails the module ``check``, or None. The default delays packets.

    The check runs in a child process, because a failed attempt leaves a process without a network.
    """
    command = [sys.executable, "-m", check]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode == 0:
        return None
    return result.stderr.strip().rpartition("\n")[2] or f"exit status {result.returncode}"


if __name__ == "__main__":
    try:
        with Network().delayed():
            pass
    except (OSError, ClusterFailed) as error:
        sys.exit(str(error))

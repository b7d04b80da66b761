"""The operating system's boot ID, which tells a killed process from a power failure."""

from __future__ import annotations

import sys
from pathlib import Path

from paxos.support import simulation


def read_boot_id() -> str:
    """Return a text that changes whenever the page cache is lost, or "" if the system has none."""
    if simulation.current() is not None:
        return ""
    try:
        if sys.platform == "darwin":
            import subprocess  # lazy: no other system needs it

            command = ["/usr/sbin/sysctl", "-n", "kern.bootsessionuuid"]
            return subprocess.run(
                command, capture_output=True, text=True, check=False
            ).stdout.strip()
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    except OSError:
        return ""

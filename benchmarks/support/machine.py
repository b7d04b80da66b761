"""Hardware description, CPU time, memory and disk use. Linux only: it reads ``/proc``."""

from __future__ import annotations

import os
import platform
import resource
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from benchmarks.support.children import ClusterFailed

TICKS_PER_S = os.sysconf("SC_CLK_TCK")


def cpu_s(pid: int) -> float:
    """Return the CPU seconds a process and its ended children have used so far."""
    fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return sum(map(int, fields[11:15])) / TICKS_PER_S


def cpu_with_children_s(pids: Iterable[int]) -> float:
    """Sum ``cpu_s`` with that of running children. PostgreSQL has one for each connection."""
    total = 0.0
    for pid in pids:
        total += cpu_s(pid)
        for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
            with suppress(FileNotFoundError, ProcessLookupError):  # it has just ended
                total += cpu_s(int(child))
    return total


def rss_mib(pid: int, *, peak: bool = False) -> float:
    """Return a process's resident memory, including shared pages, or its peak since the start."""
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith("VmHWM:" if peak else "VmRSS:"):
            return int(line.split()[1]) / 1024
    raise ClusterFailed(f"process {pid} has ended")


def written_bytes(pid: int) -> int:
    """Return the bytes of page cache that a process has dirtied so far.

    This is an upper bound on what reaches the disk: a small write counts as its whole folio.
    """
    counters = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return int(counters["write_bytes"])


def busy_s() -> float:
    """Return the busy seconds of all CPUs since boot, including steal time."""
    fields = Path("/proc/stat").read_text().splitlines()[0].split()[1:9]
    user, nice, system, _idle, _iowait, irq, softirq, steal = map(int, fields)
    return (user + nice + system + irq + softirq + steal) / TICKS_PER_S


def own_s() -> float:
    """Return the CPU seconds of this process and of every child that was waited for."""
    kinds = (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN)
    return sum(each.ru_utime + each.ru_stime for each in map(resource.getrusage, kinds))


def description(directory: Path) -> dict[str, str | int]:
    """Describe this machine, and the file system that ``directory`` is on."""
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    return {
        "processor": _processor(),
        "cores": os.cpu_count() or 0,
        "memory_gib": round(memory / 2**30),
        "kernel": platform.release(),
        "python": platform.python_version() + (" of the distribution" if _is_distributed() else ""),
        "file_system": _file_system(directory),
    }


def _is_distributed() -> bool:
    """Whether the interpreter came with the system: one that was built by hand may be slower."""
    return sys.base_prefix == "/usr"


def _processor() -> str:
    lines = Path("/proc/cpuinfo").read_text().splitlines()
    names = (line.partition(":")[2].strip() for line in lines if line.startswith("model name"))
    return next(names, platform.machine())


def _file_system(directory: Path) -> str:
    """Return the type of the mount with the longest path above ``directory``."""
    place = directory.resolve()
    mounts = (line.split()[1:3] for line in Path("/proc/mounts").read_text().splitlines())
    above = [(point, kind) for point, kind in mounts if place.is_relative_to(point)]
    return max(above, key=lambda each: len(each[0]))[1]

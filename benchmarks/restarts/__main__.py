"""Restarts, a join and a migration of a large Conduit blog on three nodes.

``python -m benchmarks.restarts [--articles N ...] [--page]``. The method is in
``docs/internals/performance.md``.
"""

from __future__ import annotations

import argparse
import random
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from importlib import metadata
from itertools import count, pairwise
from pathlib import Path

from benchmarks.peers import page
from benchmarks.peers.figures import OURS
from benchmarks.peers.rounds import Results, run_rounds
from benchmarks.restarts.blog import TIMEOUT_S, Blog
from benchmarks.restarts.machines import Audit, Seed, Tag
from benchmarks.support import conduit_data as data
from benchmarks.support.children import ClusterFailed, children
from benchmarks.support.cluster import wait_until
from examples.conduit.conduit import SetFavorite
from paxos import typed

SIZES = (100_000, 1_000_000)
FAVORITES_BATCH = 64
MEASURED_SNAPSHOTS = 2
WRITE_INTERVAL_S = 0.02


def make_backup(articles: int, directory: Path) -> Path:
    """Fill a blog on one node, which is faster than on three."""
    backup = directory / f"{articles}.backup"
    with children("restarts", None) as owned:
        blog = Blog(owned)
        blog.create("init", replicas=1)
        blog.deploy("unindexed", (1,))
        with blog.open_client() as client:
            for first in range(0, articles, data.BATCH):
                typed.BlockingClient(client, "blog").submit(Seed(first, articles))
        blog.paxos("backup", str(backup), f"--config={blog.config}", f"--timeout={TIMEOUT_S}")
    return backup


def restart_from_fresh_snapshot(blog: Blog) -> tuple[float, float]:
    """Return the seconds of a follower's restart, and its memory afterwards."""
    blog.take_snapshots()
    blog.kill(node := blog.follower())
    return blog.start(node), blog.memory_mib(node)


def restart_before_snapshot(blog: Blog, articles: int) -> Results:
    """Add favorites at the full rate, and kill a follower just before a snapshot is complete."""
    written, is_done, rng = 0, threading.Event(), random.Random(1)

    def write() -> None:
        nonlocal written
        with blog.open_client() as client:
            while not is_done.is_set():
                written += typed.BlockingClient(client, "blog").submit_many(
                    SetFavorite(rng.randint(1, data.user_count(articles)), data.slug(number), True)
                    for number in rng.sample(range(articles), FAVORITES_BATCH)
                )

    node, starts, slot = blog.follower(), [], 0
    samples: list[tuple[float, int, bool]] = []  # the time, the writes, and whether it is saving
    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        try:
            while not writing.done():
                status = blog.status(node)
                saving = status["saving"]
                samples.append((time.monotonic(), written, bool(saving)))
                slot, previous = (saving or status["snapshot"])["through"], slot
                if slot != previous and len(samples) > 1:
                    starts.append(len(samples) - 1)
                is_late = saving and saving["bytes"] >= 0.99 * status["snapshot"]["size"]
                if len(starts) > MEASURED_SNAPSHOTS + (not is_late):
                    blog.kill(node)
                    break
                time.sleep(0.1)
        finally:
            is_done.set()
        writing.result()
    # Whole cycles, from the start of one snapshot to that of another.
    steps = list(pairwise(samples[starts[0] : starts[-1] + 1]))
    between = [(a, b) for a, b in steps if not (a[2] or b[2])]
    rate, undisturbed = (
        sum(b[1] - a[1] for a, b in each) / sum(b[0] - a[0] for a, b in each)
        for each in (steps, between)
    )
    for other in {1, 2, 3} - {node}:
        wait_until(TIMEOUT_S, lambda n=other: not blog.status(n)["saving"], "end of the snapshot")
    return {
        "write rate / rate between snapshots": rate / undisturbed,
        "worst restart, s": blog.start(node),
    }


def migrate(blog: Blog, articles: int) -> float:
    """Migrate every article beside a steady writer. Return the longest wait of a write."""
    config = f"--config={blog.config}"
    blog.take_snapshots()
    blog.paxos("upgrade", "--hold", config)
    blog.deploy("migrated")
    longest_s = 0.0
    with blog.open_client() as raw, ThreadPoolExecutor(1) as pool:
        client = typed.BlockingClient(raw, "blog")
        release = pool.submit(blog.paxos, "upgrade", "--release", config)
        for number in count():  # the first write counts too, because the rehearsal has begun
            began = time.monotonic()
            version = client.submit(Tag(number))
            longest_s = max(longest_s, time.monotonic() - began)
            if version == 2 or number + 1 == articles:
                break
            time.sleep(WRITE_INTERVAL_S)
        release.result()
        changes = number + 1
        if (found := client.read(Audit(changes))) != (articles, changes, changes):
            raise ClusterFailed(f"{articles} articles and {changes} changes, but found {found}")
    return longest_s


def measure(articles: int, directory: Path) -> Iterator[Results]:
    """Run one size of blog."""
    backup = make_backup(articles, directory)
    with children("restarts", None) as owned:
        blog = Blog(owned)
        blog.create("restore", str(backup))
        blog.deploy("unindexed")
        blog.paxos("upgrade", f"--config={blog.config}")
        yield {"restart without indexes, s": restart_from_fresh_snapshot(blog)[0]}
        blog.deploy("indexed")
        seconds, memory_mib = restart_from_fresh_snapshot(blog)
        yield {"restart from a fresh snapshot, s": seconds, "memory after it, MiB": memory_mib}
        yield restart_before_snapshot(blog, articles)
        yield {"longest wait during a migration, s": migrate(blog, articles)}
        blog.take_snapshots()
        yield {"join, s": blog.join()}


def main(arguments: Sequence[str] | None = None) -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--articles", type=int, nargs="+", default=SIZES)
    parser.add_argument("--page", action="store_true", help=f"update {page.PAGE_NAME}")
    options = parser.parse_args(arguments)
    cases = {f"{articles:,}": articles for articles in options.articles}
    with tempfile.TemporaryDirectory() as name:
        record = run_rounds(list(cases), lambda case: measure(cases[case], Path(name)), 1, 0, None)
    record["versions"] = {OURS: metadata.version(OURS)}
    print(page.conduit_section(record))
    page.finish("restarts", record, updates_pages=options.page)


if __name__ == "__main__":
    main()

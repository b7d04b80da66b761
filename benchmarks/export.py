"""The export of a large Conduit blog from three running nodes, compared with only loading it.

``python -m benchmarks.export [--articles N ...]``. The blog has no indexes here, because they would
add the same to both.
"""

from __future__ import annotations

import argparse
import os
import sqlite3
import sys
from collections.abc import Sequence
from contextlib import closing

from benchmarks.restarts.__main__ import SIZES, make_backup
from benchmarks.restarts.blog import NODES, TIMEOUT_S, Blog
from benchmarks.support.children import ClusterFailed, children


def inspect(blog: Blog, *options: str) -> tuple[float, float]:
    """Run ``paxos inspect --state``, and return its CPU seconds and its peak memory in MiB."""
    argv = [sys.executable, "-m", "paxos.cli", "inspect", str(blog.config), "--state=blog"]
    argv += [f"--timeout={TIMEOUT_S}", "--json", *options]
    no_output = (os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0)
    pid = os.posix_spawn(sys.executable, argv, os.environ, file_actions=[no_output])
    _, status, usage = os.wait4(pid, 0)
    if status:
        raise ClusterFailed(f"paxos inspect {' '.join(options)} has failed")
    return usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024


def measure(articles: int) -> str:
    """Return a line with the figures for one size."""
    with children("export", None) as owned:
        blog, file = Blog(owned), owned.directory / "blog.db"
        blog.create("restore", str(make_backup(articles, owned.directory)))
        blog.deploy("unindexed")
        with blog.open_client() as client:
            client.config.put("written", 1)  # so that the export needs a new snapshot
        ballots = [blog.status(node)["promised"] for node in NODES]
        export_s, export_mib = inspect(blog, f"--export={file}")
        load_s, load_mib = inspect(blog, "--field=last_id")
        has_elected = any(blog.status(node)["promised"] not in ballots for node in NODES)
        with closing(sqlite3.connect(file)) as database:
            (count,) = database.execute("SELECT count(DISTINCT key) FROM articles").fetchone()
        if count != articles:
            raise ClusterFailed(f"the export has {count} of {articles} articles")
        return (
            f"{articles:,} articles: export {export_s:.1f} CPU s, {export_mib:.0f} MiB; load"
            f" {load_s:.1f} CPU s, {load_mib:.0f} MiB; memory ratio {export_mib / load_mib:.2f};"
            f" file {file.stat().st_size / 2**20:.0f} MiB; {'AN' if has_elected else 'no'} election"
        )


def main(arguments: Sequence[str] | None = None) -> None:
    """Print the figures."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--articles", type=int, nargs="+", default=SIZES)
    for articles in parser.parse_args(arguments).articles:
        print(measure(articles), flush=True)


if __name__ == "__main__":
    main()

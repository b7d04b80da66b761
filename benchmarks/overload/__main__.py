"""The command line of the overload benchmark: ``python -m benchmarks.overload --help``."""

from __future__ import annotations

import argparse
import shutil
import signal
import sys
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from tempfile import mkdtemp

import trio

from benchmarks.overload import links, report
from benchmarks.overload.cluster import Cluster
from benchmarks.overload.etcd import open_etcd
from benchmarks.overload.measurement import Measurement
from benchmarks.overload.ours import TRANSPORTS, open_services
from benchmarks.overload.report import Row
from benchmarks.overload.scenarios import SCENARIOS, Scenario
from benchmarks.peers import etcd, network, page
from benchmarks.peers.rounds import watch_other_processes
from benchmarks.support.children import ClusterTimedOut
from benchmarks.support.progress import log_progress

GROUPS = list(dict.fromkeys(scenario.group for scenario in SCENARIOS))


async def run_on(cluster: Cluster, scenario: Scenario) -> Measurement:
    """Measure a scenario. A timeout of etcd is a result, whereas one of ours ends the run."""
    if cluster.name != etcd.Etcd.name:
        return await scenario.run(cluster)
    try:
        return await scenario.run(cluster)
    except* ClusterTimedOut as timeouts:
        log_progress(f"{scenario.label} (etcd): {timeouts!r}")
    return Measurement(has_recovered=False)


async def run_scenario(scenario: Scenario, clusters: Sequence[Cluster]) -> list[Row]:
    """Measure a scenario on each cluster, and print the log lines that explain any loss."""
    rows: dict[str, Row] = {}
    turns = trio.Semaphore(1 if scenario.needs_cores else len(clusters))

    async def run(cluster: Cluster) -> None:
        async with turns:
            row = rows[cluster.name] = Row(scenario, cluster.name, await run_on(cluster, scenario))
        log_progress(" | ".join(row.cells()))
        if any(row.losses()) or any(row.missed_targets()):
            for line in row.measurement.incidents.log_lines:
                log_progress(f"  {line}")

    async with trio.open_nursery() as nursery:
        for cluster in clusters:
            nursery.start_soon(run, cluster)
    return [rows[cluster.name] for cluster in clusters]


async def measure(
    scenarios: Sequence[Scenario], transports: Sequence[str], with_etcd: bool, directory: Path
) -> list[Row]:
    """Run the scenarios, on one cluster for each transport.

    etcd starts anew for each scenario, because it may not have recovered from the previous one.
    """
    rows = []
    async with AsyncExitStack() as stack:
        ours: list[Cluster] = [
            await stack.enter_async_context(open_services(transport, directory / transport))
            for transport in dict.fromkeys(transports)
        ]
        for scenario in scenarios:
            if scenario.includes_etcd and with_etcd:
                async with open_etcd(directory) as peer:
                    rows += await run_scenario(scenario, [*ours, peer])
            else:
                rows += await run_scenario(scenario, ours)
    return rows


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the benchmark. It exits with status 1 if a healthy leader or a lock was lost."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.overload",
        description="Count elections and lost locks under overload. It takes about ten minutes.",
    )
    parser.add_argument("--transports", nargs="+", choices=TRANSPORTS, default=list(TRANSPORTS))
    parser.add_argument("--scenarios", nargs="+", choices=GROUPS, default=GROUPS)
    parser.add_argument("--no-etcd", action="store_true", help="omit etcd on the slow links")
    parser.add_argument("--directory", type=Path, help="where to put the data; not a tmpfs")
    parser.add_argument("--page", action="store_true", help=f"update {page.PAGE_NAME}")
    options = parser.parse_args(arguments)
    if reason := network.unavailable(links.__name__):
        parser.error(f"this benchmark needs user namespaces, iproute2 and iptables: {reason}")
    scenarios = [scenario for scenario in SCENARIOS if scenario.group in options.scenarios]
    wants_etcd = not options.no_etcd and any(scenario.includes_etcd for scenario in scenarios)
    has_etcd = shutil.which(etcd.SERVER) is not None
    links.isolate()
    directory = Path(mkdtemp(prefix="overload-", dir=options.directory))
    log_progress(f"logs and data, which are kept if the run fails: {directory}")
    other_cores = watch_other_processes()
    rows = trio.run(measure, scenarios, options.transports, wants_etcd and has_etcd, directory)
    print(report.table(rows))
    if wants_etcd and not has_etcd:
        print("\netcd: not measured, because etcd-server is not installed")
    missed = [text for row in rows for text in row.missed_targets()]
    print(f"\nMissed targets: {'; '.join(missed) or 'none'}")
    if options.page:
        page.write("overload", report.record(rows, directory, other_cores()))
    if losses := [text for row in rows for text in row.losses()]:
        sys.exit("\n".join(losses))
    shutil.rmtree(directory)


if __name__ == "__main__":
    # Stop as on Ctrl-C, so that the services are stopped too.
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    main()

"""Prints what typed commands do at feature level 10, with any release from 0.9.0 on.

Usage: ``python -m tests.upgrade.commit_program SEEDS``. The first line is the library's path. Each
other line has a request, its encoded result or its error, and checksums of its changes and of the
snapshot. The requests are random programs and TPC-C's transactions.
"""

import random
import sys
import zlib
from itertools import chain, islice

from benchmarks.tpcc import company
from benchmarks.tpcc.workload import Workload
from paxos import Stamp, typed
from tests.golden.any_release import find
from tests.statemachines.typed.programs import GRAMMAR, PROGRAMS_PER_STATE, Run, Theater, outcome
from tests.upgrade.old_schemas import at_level

formats = find("statemachines.typed.requests.base:", "statemachines.typed.requests:")


def run(machine, requests, snapshot_interval):
    at_level(machine, 10)
    for slot, request in enumerate(requests, 1):
        data = formats.encode(request, formats.Encoding.EXACT)
        if isinstance(request, typed.Query):
            result = outcome(machine.query, data)
        else:
            result = outcome(machine.apply, data, Stamp(slot, 0, 0))
        effect, snapshot = machine._paxos_take_effect(), []
        if slot % snapshot_interval == 0:
            snapshot = list(machine.snapshot())
        if slot % (7 * snapshot_interval) == 0:
            machine.restore(snapshot)
        print(ascii((data[:300], zlib.crc32(data), result, effect, zlib.crc32(b"".join(snapshot)))))


def main(seeds):
    print(typed.__file__)
    for rng in map(random.Random, range(seeds)):
        programs = [Run(GRAMMAR.generate(rng)) for _ in range(PROGRAMS_PER_STATE)]
        run(typed.Machine(Theater, Run, check_determinism=False), programs, 1)
    workload = Workload(warehouses=2, shrink=100)
    transactions = islice(workload.requests(0), PROGRAMS_PER_STATE * seeds)
    run(company.machine(), chain(workload.loads(), transactions), 50)


if __name__ == "__main__":
    main(int(sys.argv[1]))

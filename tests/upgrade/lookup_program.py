"""Prints the outcomes of random lookups at feature level 10, with any release from 0.9.0 on.

Usage: ``python -m tests.upgrade.lookup_program SEEDS``. The first line is the library's path. Each
other line has a program's result, its cursors and counts, the answer of a query, and checksums of
the changes and of the snapshot.
"""

import random
import sys
import zlib

from paxos import Stamp, typed
from tests.statemachines.typed.index_programs import GRAMMAR, Ask, Indexed, Run, observe
from tests.statemachines.typed.programs import PROGRAMS_PER_STATE
from tests.upgrade.old_schemas import at_level

SET_ORDER = "s.periods |= {<period>, <period>, <period>}; out += [*s.periods], s.periods.pop()"


def main(seeds):
    print(typed.__file__)
    for seed in range(seeds):
        rng = random.Random(seed)
        machine = typed.Machine(Indexed, Run, Ask, check_determinism=False)
        at_level(machine, 10)
        for slot in range(1, PROGRAMS_PER_STATE + 1):
            source = GRAMMAR.generate(rng) if slot % 10 else GRAMMAR.expand(rng, SET_ORDER)
            result = observe(machine.apply, typed.request_bytes(Run(source)), Stamp(slot, 0, 0))
            query = Ask(GRAMMAR.expand(rng, "out += <lookup>, <pager>.read_all(0)"))
            answer = observe(machine.query, typed.request_bytes(query))
            effect, snapshot = machine._paxos_take_effect(), list(machine.snapshot())
            print(ascii((source, result, query, answer, effect, zlib.crc32(b"".join(snapshot)))))
            if slot % 7 == 0:
                machine.restore(snapshot)


if __name__ == "__main__":
    main(int(sys.argv[1]))

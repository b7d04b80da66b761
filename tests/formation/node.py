"""The ``paxos`` command, with other timers and a crash point for formation.

``python -m tests.formation.node WRITES TIMERS WORD...`` runs ``paxos WORD...``. It dies after
``WRITES`` durable writes of formation, unless that is 0. ``TIMERS`` is a JSON object that replaces
constants of ``paxos.formation``, such as ``member_rules.PROBATION_S``.
"""

import json
import os
import sys
from importlib import import_module
from itertools import count

from paxos.cli.program import main
from paxos.formation import files

CRASHED = 77


def set_timers(timers):
    for timer, seconds in timers.items():
        module_name, name = timer.split(".")
        module = import_module(f"paxos.formation.{module_name}")
        assert hasattr(module, name), f"there is no timer {timer}"
        setattr(module, name, seconds)


def crash_after(writes):
    numbers = count(1)

    def crashing(method):
        def call(*arguments):
            method(*arguments)
            if next(numbers) == writes:
                os._exit(CRASHED)

        return call

    for name in ("_write", "rename", "remove", "create_log"):
        setattr(files._RealFileSystem, name, crashing(getattr(files._RealFileSystem, name)))


if __name__ == "__main__":
    _, writes, timers, *words = sys.argv
    crash_after(int(writes))
    set_timers(json.loads(timers))
    sys.argv = ["paxos", *words]
    main()

"""Look for bytes that a parser of ours cannot bear, guided by which of its lines they reach.

    python -m tests.fuzz                        which parsers there are
    python -m tests.fuzz NAME... --seconds 3600     any of them: all
    python -m tests.fuzz --runs 20000 --seed 1      the same bytes every time

What is found is kept in a file whose name is told; ``python -m tests.fuzz --again FILE NAME`` gives
it to the parser once more.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from pathlib import Path

MEMORY_MIB = 1024
"""The limit for the process. A parser that retains input or trusts a length field exceeds it."""

ALLOCATION_MIB = 300
"""The limit for one allocation: many times what a document of a few KiB can need."""

SECONDS_PER_INPUT = 10
INPUT_BYTES_MAX = 4096


def main() -> None:
    """Fuzz the targets named on the command line."""
    asked = _parse_arguments()
    import atheris

    with atheris.instrument_imports(
        include=["paxos", "transports", "statemachines", "jepsen_like"]
    ):
        from tests.fuzz.targets import TARGETS, run
    names = asked.names or list(TARGETS)
    if unknown := set(names) - set(TARGETS):
        sys.exit(f"no parser is called {', '.join(unknown)}; there are: {', '.join(TARGETS)}")
    if asked.again:
        taken = run(names[0], asked.again.read_bytes()[1:])
        sys.stdout.write("taken\n" if taken else "refused, as it should be\n")
        return

    def one(data: bytes) -> None:
        # The first byte selects the target.
        if data:
            run(names[data[0] % len(names)], data[1:])

    corpus = Path(tempfile.mkdtemp(prefix="paxos-fuzz-"))
    for at, name in enumerate(names):
        for number, seed in enumerate(TARGETS[name].seeds):
            (corpus / f"{at}-{number}").write_bytes(bytes([at]) + seed)
    options = [
        f"-max_total_time={asked.seconds}",
        f"-runs={asked.runs}",
        f"-seed={asked.seed}",
        f"-rss_limit_mb={MEMORY_MIB}",
        f"-malloc_limit_mb={ALLOCATION_MIB}",
        f"-timeout={SECONDS_PER_INPUT}",
        f"-max_len={INPUT_BYTES_MAX}",
        "-print_final_stats=1",
    ]
    atheris.Setup([sys.argv[0], *options, str(corpus)], one)
    atheris.Fuzz()


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME")
    parser.add_argument("--seconds", type=int, default=0)
    parser.add_argument("--runs", type=int, default=-1)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--again", type=Path, metavar="FILE")
    return parser.parse_args()


if __name__ == "__main__":
    main()

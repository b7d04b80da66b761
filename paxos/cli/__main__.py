"""Entry point for ``python -m paxos.cli``, for use when the ``paxos`` script is not on PATH."""

from paxos.cli import main

if __name__ == "__main__":
    main()

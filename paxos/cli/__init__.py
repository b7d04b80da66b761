"""The ``paxos`` command-line interface.

``program`` contains the table of commands. Most subpackages are named after their command;
``cluster`` has the commands that operate on replicas, and ``data`` those that operate on data on
disk. Shared helpers are top-level modules. A command's module is imported only when that command
runs, which keeps ``paxos --help`` fast.

Exit statuses and ``--json`` fields are a stable interface for scripts. They are documented in
``docs/reference/cli.md`` and ``json_fields``, and implemented in ``exits`` and ``output``.
"""

from paxos.cli.program import main

__all__ = ["main"]

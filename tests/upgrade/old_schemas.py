"""Typed machines under the schema of an earlier feature level, with this or any earlier release."""

import json
from importlib.util import find_spec

from paxos.core.config import FEATURE

WRITES_OLD_SCHEMAS = find_spec("paxos.upgrade") is None  # as the releases up to 1.1.0 do

FIRST_LEVELS = {"objects": 9, "level": 10, "task_modules": 10, "state_module": 10}
FIRST_LEVELS |= {"decimal": 11, "unmigrated": 12}
"""The feature level that has added each member of a schema."""


def schema_at(machine, level, version=1, active=b""):
    """Return the schema that a leader at that level gave to a machine. Level 5 has none."""
    arguments = version, [machine.describe()], active, True
    if level < 6:
        return b""
    if WRITES_OLD_SCHEMAS:
        return machine.common_schema(*arguments, level)
    schema = json.loads(machine.common_schema(*arguments)) | {"level": min(level, 12)}
    members = {name: each for name, each in schema.items() if FIRST_LEVELS.get(name, 0) <= level}
    return json.dumps(members, separators=(",", ":")).encode()


def with_old_rules(machine):
    """Return a machine as a node runs it."""
    if not WRITES_OLD_SCHEMAS:
        from paxos.upgrade.machines import add_old_rules

        add_old_rules(machine)
    return machine


def at_level(machine, level=FEATURE, version=1, active=b""):
    """Make a machine adopt ``schema_at`` that level, and return the machine."""
    with_old_rules(machine).adopt(version, schema_at(machine, level, version, active))
    return machine

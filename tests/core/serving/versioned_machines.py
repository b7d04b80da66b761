"""Versioned state machines and helpers that deploy them."""

from __future__ import annotations

from paxos import codec
from paxos.core.config import FEATURE
from paxos.core.consensus.value import Value
from paxos.core.errors import (
    CommandUnreadable,
    MachineIncompatible,
)
from paxos.core.messages import (
    VersionEntry,
)
from paxos.core.serving import versions
from paxos.core.serving.executor import Executor
from paxos.core.state_machine import CommandFailed
from tests.core.serving import deployments


class Notes:
    """Version 1. It records each command with the version in force."""

    wording = "refused"

    def __init__(self):
        self.notes = []

    def apply(self, command, at):
        if command == b"refuse":
            raise CommandFailed(self.wording)
        if command == b"crash":
            raise KeyError(command)
        self.notes.append(b"%b v%d" % (command, at.version))
        return self.notes[-1]

    def query(self, query):
        return b", ".join(self.notes)

    def snapshot(self):
        return list(self.notes)

    def restore(self, chunks):
        self.notes = list(chunks)


class Notes2(Notes):
    machine_version = 2

    def migrate(self, at):
        self.notes.append(b"migrated to %d at %d" % (at.version, at.slot))


class Notes3(Notes2):
    machine_version = 3


class Only3(Notes3):
    oldest_version = 3


class Broken(Notes2):
    error = ZeroDivisionError

    def migrate(self, at):
        raise self.error


class Letters(Notes2):
    """A machine whose schema is the set of the one-letter commands that it knows."""

    machine_version = 1
    known = b"a"
    rehearsals = 0
    migration_error = None

    def __init__(self):
        super().__init__()
        self.accepted = self.known

    def describe(self):
        return self.known

    def common_schema(self, version, described, active, may_widen, feature):
        bounds = [*described, *([] if may_widen or not active else [active])]
        return bytes(sorted(set.intersection(*map(set, bounds)))) or None

    def adopt(self, version, schema):
        if b"!" in schema:
            raise MachineIncompatible("the state differs")
        self.accepted = schema or self.known

    def rehearse(self, version, at):
        self.rehearsals += 1
        if self.migration_error:
            raise self.migration_error
        return []

    def disabled(self):
        return [chr(letter) for letter in self.known if letter not in self.accepted]

    def apply(self, command, at):
        if command not in self.accepted:
            raise CommandFailed("unknown")
        if command not in self.known:
            raise CommandUnreadable(f"no command {command.decode()}")
        return super().apply(command, at)


def letters(known, **members):
    return type("Letters", (Letters,), {"known": known, **members})


class Fleet(deployments.Fleet):
    def notes(self):
        (notes,) = {tuple(self.machine[node].notes) for node in self.replicas}
        return notes


def running(*code, **options):
    fleet = Fleet(*code, **options)
    fleet.write(b"a")
    return fleet


def executor_of(machine):
    return Executor({"m": machine}, codec.unpack_batch, 10, 10)


def apply(executor, *items):
    commands = b"".join(
        versions.encode_batch_item(item)
        if isinstance(item, VersionEntry)
        else codec.wrap_submission(codec.encode_submission(item))
        for item in items
    )
    executor.apply(executor.applied_through + 1, Value(5, commands, None, 5), FEATURE)

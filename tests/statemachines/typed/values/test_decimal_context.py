"""A machine has one ``decimal`` context, whichever thread or program runs it."""

import asyncio
import decimal
from dataclasses import dataclass, field
from decimal import Decimal, localcontext
from types import SimpleNamespace

import pytest
import trio

import paxos
from paxos import Stamp, typed
from statemachines.typed.requests.base import decode_request_result
from statemachines.typed.values.decimal_context import context_of, settings_of
from tests.upgrade.old_schemas import schema_at, with_old_rules


def precision():
    return len((Decimal(1) / 3).as_tuple().digits)


@pytest.fixture(params=[typed.State, object], ids=["State", "plain"])
def till(request):
    @dataclass
    class Till(request.param):
        digits: int = 0

    @dataclass(frozen=True)
    class Measure(typed.Command[Till, int]):
        then: int = 0

        def apply(self, till, at):
            till.digits = precision()
            if self.then:
                decimal.getcontext().prec = self.then
            return till.digits

    @dataclass(frozen=True)
    class Ask(typed.Query[Till, int]):
        def answer(self, till):
            return precision()

    def machine(prec=None, **options):
        with localcontext(prec=prec or decimal.getcontext().prec):
            return typed.Machine(Till, Measure, Ask, **options)

    is_plain = request.param is object
    return SimpleNamespace(machine=machine, Measure=Measure, Ask=Ask, is_plain=is_plain)


def submit(machine, command):
    data = machine.apply(typed.request_bytes(command), Stamp(1, 0, 0))
    return decode_request_result(command, data)


def ask(machine, query):
    return decode_request_result(query, machine.query(typed.request_bytes(query)))


def activate(machine, version=1, active=b"", level=12):
    schema = schema_at(machine, level, version, active)
    with_old_rules(machine).adopt(version, schema)
    return schema


@pytest.mark.parametrize("hosting", ["trio", "asyncio", "blocking"])
@pytest.mark.parametrize("in_factory", [None, 28])
def test_new_cluster_has_the_same_context_under_every_hosting(till, hosting, in_factory):
    machines = {"m": lambda: till.machine(in_factory)}

    async def measure():
        async with paxos.open_local(machines, 1) as client:
            return await typed.Client(client, "m").submit(till.Measure(then=2))

    with localcontext(prec=5) as host:
        if hosting == "blocking":
            with paxos.blocking.open_local(machines, 1) as client:
                digits = typed.BlockingClient(client, "m").submit(till.Measure(then=2))
        else:
            digits = trio.run(measure) if hosting == "trio" else asyncio.run(measure())
    assert (digits, host.prec) == (in_factory or 5, 5)


def test_recorded_context_overrides_that_of_the_program(till, caplog):
    own = 11 + till.is_plain  # each text is logged once
    machine = till.machine(own)
    machine.adopt(1, schema := activate(till.machine(5)))
    assert f"recorded (prec=5), although this program has another (prec={own})" in caplog.text
    assert activate(machine, active=schema) == schema
    assert [submit(machine, till.Measure(then=2)) for _ in range(2)] == [5, 5]
    machine.restore(list(machine.snapshot()))
    copies = [] if till.is_plain else [machine.copy_for_queries()(), machine._blank()]
    assert {ask(each, till.Ask()) for each in (machine, machine._fork(), *copies)} == {5}


@pytest.mark.parametrize("level", [8, 9, 10])
def test_upgrade_records_the_context_that_commands_had_before(till, level):
    machine = till.machine(5)
    machine._take_decimal_settings(till.machine(6))
    with localcontext(prec=7):
        schema = activate(machine, level=level)
        before = submit(machine, till.Measure())
        activate(machine, active=schema)
    assert b"decimal" not in schema
    assert submit(machine, till.Measure()) == before == (7 if till.is_plain or level == 8 else 5)


@pytest.mark.parametrize(("declared", "expected"), [(9, 5), (20, 20)])
def test_new_version_keeps_the_context_unless_it_has_its_own(till, declared, expected):
    def migrate(state, at):
        state.digits = precision()

    machine = till.machine(declared, version=2, previous=till.machine(9), migrate=migrate)
    machine.adopt(1, activate(till.machine(5)))
    schema = machine.common_schema(2, [machine.describe()], b"", True)
    machine.migrate(Stamp(1, 0, 0).at_version(2))
    machine.adopt(2, schema)
    assert machine.state.digits == 5
    assert submit(machine, till.Measure()) == expected


def test_computed_default_is_the_same_after_a_restore():
    @dataclass
    class Shares(typed.State):
        third: Decimal = field(default_factory=lambda: Decimal(1) / 3)

    machine = typed.Machine(Shares)
    with localcontext(prec=5):
        machine._take_decimal_settings(typed.Machine(Shares))
    activate(machine)
    before = machine.state.third
    machine.restore(list(machine.snapshot()))
    assert machine.state.third == before


def test_every_setting_is_recorded():
    context = decimal.Context(5, decimal.ROUND_UP, -9, 9, 0, 1, [], [decimal.FloatOperation])
    assert repr(context_of(settings_of(context))) == repr(context)
    assert settings_of(decimal.Context()) == {}

"""Cluster tests of typed state machines: derived strategies, timers, crashes and reports."""

from __future__ import annotations

import enum
import warnings
from dataclasses import dataclass, field
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Annotated, Literal, NamedTuple, NewType
from uuid import UUID

import pytest
from hypothesis import find, given, settings
from hypothesis import strategies as st

import paxos
from jepsen_like.harness import ClusterTest, PropertyViolated, StateMachineCrashWarning, properties
from jepsen_like.harness.options import Budget, Options
from jepsen_like.harness.reporting import build_report_data
from jepsen_like.harness.runner import run_scenario
from jepsen_like.harness.scenario import (
    Ask,
    Kill,
    NextTimer,
    PowerCut,
    Read,
    Restart,
    Scenario,
    Snapshot,
    read_scenario,
)
from jepsen_like.harness.subject import MachineUnderTest
from jepsen_like.harness.typed_strategies import value_strategy
from paxos import typed
from paxos.core.serving import executor
from paxos.testing.display import make_formatter
from paxos.testing.state_machine_suite import (
    Exercise,
    StateMachineBroken,
    check_state_machine,
    state_of,
)
from paxos.testing.typed_requests import decode_request, encode_request
from tests.jepsen_like.harness import planted, typed_shop
from tests.jepsen_like.harness.typed_shop import Add, Drop, Find, Hold, Item, Shop, Take


def run(machine, *strategies, examples=500, elsewhere=False, **options) -> ClusterTest:
    test = ClusterTest(machine, *strategies, elsewhere=elsewhere, nodes_max=3, **options)
    test.options = Options(seed=1, budget=Budget(examples=examples))
    test.run()
    return test


def failure_of(machine, *strategies, **options) -> PropertyViolated:
    with pytest.raises(PropertyViolated) as found:
        run(machine, *strategies, **options)
    assert "\\x" not in str(found.value)
    return found.value


# --- strategies -----------------------------------------------------------------------------------


class Color(enum.Enum):
    RED = "red"
    BLUE = "blue"


class Access(enum.Flag):
    READ = 1
    WRITE = 2


class Point(NamedTuple):
    x: float
    y: float = 0.5


Sku = NewType("Sku", str)


@dataclass(frozen=True)
class Everything(typed.Command[Shop, None], name="All"):
    scalars: tuple[None, bool, int, float, str, bytes, Decimal, UUID]
    times: tuple[datetime, date, time, timedelta]
    choices: tuple[Color, Access, Literal["x", 2, Color.RED], Sku]
    union: Annotated[int | Item | Point | None, typed.field(name="either")]
    immutable: tuple[frozenset[str], ...]
    mutable: dict[Sku, list[set[int]]] = field(default_factory=dict)
    even: int = field(default=42, kw_only=True)

    def __post_init__(self) -> None:
        if self.even % 2:
            raise ValueError("odd")

    def apply(self, shop: Shop, at: paxos.Stamp) -> None:
        return None


@pytest.mark.slow
@settings(max_examples=40)
@given(value_strategy(Everything))
def test_generated_request_with_every_supported_field_type_round_trips(
    request_: Everything,
) -> None:
    assert decode_request(typed.Machine(Shop, Everything), encode_request(request_)) == request_


@pytest.mark.parametrize(
    ("annotation", "edges"),
    [
        (int, [0, -1]),
        (Decimal, [0, -1]),
        (timedelta, [timedelta(0)]),
        (str, [""]),
        (tuple[int, ...], [()]),
        (int | None, [None]),
    ],
)
def test_strategy_derived_from_a_type_generates_boundary_values(
    annotation: object, edges: list[object]
) -> None:
    for edge in edges:
        once = settings(derandomize=True, database=None)
        assert find(value_strategy(annotation), lambda v, e=edge: v == e, settings=once) == edge


@pytest.mark.slow
def test_correct_state_machine_passes_with_derived_reads_watches_and_timers() -> None:
    tally = run(typed_shop.machine, examples=12, elsewhere=True).tally
    assert 0 < tally.refusals < tally.commands
    assert tally.reads_of_writes
    assert tally.told
    assert tally.timers


@pytest.mark.slow
def test_custom_strategies_may_mix_typed_requests_and_bytes() -> None:
    commands = st.just(Add("a")) | st.just(typed.request_bytes(Add("b")))
    tally = run(typed_shop.machine, commands, st.just(Find("a")), examples=4, faults=()).tally
    assert (tally.refusals, tally.told) == (0, 0)
    assert tally.reads_of_writes


def test_untyped_state_machine_requires_a_commands_strategy() -> None:
    with pytest.raises(TypeError, match="pass commands="):
        run(planted.Counter)


def test_instance_in_place_of_a_factory_is_refused() -> None:
    with pytest.raises(TypeError, match="not a Machine instance"):
        ClusterTest(typed_shop.machine())


# --- reports --------------------------------------------------------------------------------------


@pytest.mark.slow
def test_report_shows_the_request_and_the_field_that_changed() -> None:
    commands = st.sampled_from([Add("a"), Take("a", 2)])
    found = failure_of(typed_shop.fails_after_a_change, commands)
    assert found.run.text == (
        "n1 rejected Take(name='a', count=2) (out of stock), but its state changed from"
        " items['a']=<missing> to items['a']=Item(count=-2, price=Decimal('0'))"
    )
    assert str(found).startswith("Shop violates a property")


def test_html_report_has_decoded_requests_and_results() -> None:
    subject = MachineUnderTest(typed_shop.machine)
    with properties.use_formatters(None, make_formatter(typed_shop.machine)):
        done = run_scenario(Scenario(1, 1, (Ask(1, encode_request(Add("a", 2))),)), subject)
        facts = build_report_data("shop", done, "", subject)
    assert [entry.value for entry in facts.history] == ["Add(name='a', count=2)", "2"]


def snapshot_of(**fields: object) -> bytes:
    machine = typed_shop.machine()
    machine.state = Shop(**fields)
    return state_of(machine)


MANY = {f"item {number}": Item(number) for number in range(3000)}  # several chunks


@pytest.mark.parametrize(
    ("one", "other", "shown"),
    [
        (MANY, MANY | {"item 2500": Item(7)}, "items['item 2500'].count=2500"),
        ({"a": Item(True)}, {"a": Item(1)}, "items['a'].count=True"),
        ({"a": Item(), "b": Item()}, {"b": Item(), "a": Item()}, "list(items)=['a', 'b']"),
    ],
)
def test_report_shows_the_first_difference_between_states(
    one: dict, other: dict, shown: str
) -> None:
    display = make_formatter(typed_shop.machine)
    assert display.difference(snapshot_of(items=one), snapshot_of(items=other)) == shown


def test_result_is_decoded_and_malformed_data_stays_bytes() -> None:
    machine, display = typed_shop.machine(), make_formatter(typed_shop.machine)
    machine.state.change("a", 2)
    query = encode_request(Find("a"))
    assert display.result(query, machine.query(query)) == "Item(count=2, price=Decimal('0'))"
    assert display.request(b"\xc1") == display.result(query, b"\xc1") == r"b'\xc1'"
    assert display.state(b"\xc1") == r"b'\xc1'"


@pytest.mark.slow
def test_cross_process_check_detects_a_command_that_reads_the_system_date() -> None:
    found = failure_of(typed_shop.reads_the_clock, elsewhere=True)
    assert found.run.text.startswith("command 1, Year(), gives 20")
    assert found.run.text.endswith("differ in the clock")


# --- timers and invariants ------------------------------------------------------------------------


def test_far_future_timer_fires_in_an_idle_run_and_in_its_replay() -> None:
    add, hold, query = (encode_request(each) for each in (Add("a"), Hold("a"), Find("a")))
    steps = (Ask(1, add), Ask(1, hold), NextTimer(), PowerCut(), Read(1, query), NextTimer())
    scenario = read_scenario(Scenario(3, 1, steps).token())
    with properties.use_formatters(None, make_formatter(typed_shop.machine)):
        done = run_scenario(scenario, MachineUnderTest(typed_shop.machine))
    assert (done.promise, done.tally.timers) == ("", 1)
    assert done.lines[3].results[0].startswith("timers fire in slot")
    assert done.lines[5].results[0].startswith("Item(count=1,")
    assert done.lines[6].results == ["there is none"]


def no_negative_stock(shop: typed_shop.TakesTwice) -> None:
    assert all(item.count >= 0 for item in shop.items.values())


@pytest.mark.slow
@pytest.mark.parametrize(
    "invariant",
    [
        no_negative_stock,
        lambda machine: no_negative_stock(machine.state),
    ],
    ids=["state", "machine"],
)
def test_invariant_violation_caused_by_a_timer_is_detected(invariant) -> None:
    commands = st.sampled_from([Add("a"), Hold("a")])
    found = failure_of(typed_shop.timer_takes_twice, commands, invariant=invariant, faults=())
    assert found.run.text.startswith("after the timers of slot")
    assert "TakesTwice(items={'a': Item(count=-1," in found.run.text
    assert len(found.run.scenario.steps) == 2


@pytest.mark.slow
@pytest.mark.usefixtures("no_shrinking")
def test_invariant_without_a_state_annotation_fails_with_a_hint() -> None:
    found = failure_of(typed_shop.machine, invariant=lambda shop: shop.items, faults=())
    assert "annotate the parameter as Shop" in found.run.text


# --- unexpected exceptions ------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(
    ("machine", "text", "source", "steps"),
    [
        (typed_shop.command_crashes, "Drop(name='a') raised KeyError", "shop.items.pop(", 1),
        (typed_shop.query_crashes, "Share(people=0) raised ZeroDivisionError", "/ self.people", 1),
        (typed_shop.timer_crashes, "raised NotImplementedError", "self.release(name)", 2),
    ],
)
def test_crash_is_reported_with_its_traceback_and_a_shrunk_scenario(
    machine, text, source, steps
) -> None:
    found = failure_of(machine, faults=())
    assert found.run.promise == properties.NO_CRASH
    assert found.run.text.endswith(text)
    assert source in str(found)
    assert "jepsen_like" not in found.run.traceback.replace("tests/jepsen_like", "")
    assert len(found.run.scenario.steps) == steps


class Crashes(planted.Counter):
    def apply(self, command: bytes, at: paxos.Stamp) -> bytes:
        return {}["a bug"] if command == b"crash" else super().apply(command, at)


ADD_OR_CRASH = st.sampled_from([b"add", b"crash"])


@pytest.mark.slow
def test_untyped_state_machine_crash_warns_once_even_if_warnings_are_errors() -> None:
    with warnings.catch_warnings(record=True) as shown:
        warnings.simplefilter("error")
        run(Crashes, ADD_OR_CRASH, examples=10, faults=())
    (warning,) = shown
    assert "b'crash' raised KeyError" in str(warning.message)
    assert "KeyError: 'a bug'" in str(warning.message)
    assert warning.filename == __file__


@pytest.mark.slow
def test_fail_on_exception_overrides_the_typed_and_untyped_defaults() -> None:
    found = failure_of(Crashes, ADD_OR_CRASH, fail_on_exception=True, faults=())
    assert found.run.scenario.steps == (Ask(1, b"crash"),)
    with pytest.warns(StateMachineCrashWarning, match="raised KeyError"):
        run(
            typed_shop.command_crashes,
            st.sampled_from([Add("a"), Drop("b")]),
            examples=4,
            faults=(),
            fail_on_exception=False,
        )


# --- the conformance suite ------------------------------------------------------------------------


@pytest.mark.slow
def test_suite_accepts_typed_requests_and_reports_the_offending_field() -> None:
    name = "tests.jepsen_like.harness.typed_shop:"
    check_state_machine(name + "machine", Exercise([Add("a"), Hold("a")], [Find("a")]))
    with pytest.raises(StateMachineBroken, match=r"items\['a'\].count=1 and items\['a'\].count=-1"):
        check_state_machine(name + "fails_after_a_change", Exercise([Add("a"), Take("a", 2)]))
    with pytest.raises(StateMachineBroken, match=r"Drop\(name='a'\) raised KeyError"):
        check_state_machine(name + "command_crashes", Exercise([Drop("a")]))


@dataclass
class Ticket:
    notes: list[str] = field(default_factory=list)


@dataclass
class Desk(typed.State):
    tickets: typed.SortedMap[UUID, Ticket] = field(default_factory=typed.SortedMap)


@dataclass(frozen=True)
class Open(typed.Command[Desk, UUID]):
    ticket: Ticket

    def apply(self, desk, at):
        desk.tickets[key := at.uuid()] = self.ticket
        self.ticket.notes.append(f"{at.now} {at.random.random()}")
        return key


def test_mutable_state_and_values_derived_from_the_stamp_pass_a_cluster_test():
    def every_ticket_has_a_note(desk):
        assert all(each.notes for each in desk.tickets.values())

    every_ticket_has_a_note.__annotations__["desk"] = Desk
    test = ClusterTest(
        lambda: typed.Machine(Desk, Open), elsewhere=False, invariant=every_ticket_has_a_note
    )
    ask = Ask(1, encode_request(Open(Ticket())))
    steps = (ask, ask, Snapshot(2), ask, Kill(1), ask, Restart(1), ask, PowerCut(), ask)
    test.options = Options(replay=Scenario(3, 1, steps).token())
    test.run()
    assert (test.tally.commands, test.tally.refusals) == (6, 0)


# --- effects --------------------------------------------------------------------------------------


class MiscountsAfterRestore(typed.Machine):
    is_restored = False

    def restore(self, chunks):
        super().restore(chunks)
        self.is_restored = True

    def _paxos_take_effect(self):
        return super()._paxos_take_effect() + self.is_restored


OPEN_AND_RESTORE = Scenario(3, 1, (Snapshot(2), Ask(1, encode_request(Open(Ticket())))))


def test_every_replica_gets_the_effect_of_a_command(monkeypatch):
    effects = []
    monkeypatch.setattr(executor, "pack_effect", lambda effect: effects.append(effect) or b"")
    done = run_scenario(OPEN_AND_RESTORE, MachineUnderTest(lambda: typed.Machine(Desk, Open)))
    assert (done.text, len(effects), len(set(effects))) == ("", 3, 1)


def test_effect_that_differs_between_replicas_is_reported_with_its_command():
    def machine():
        return MiscountsAfterRestore(Desk, Open)

    steps = OPEN_AND_RESTORE.steps
    with properties.use_formatters(None, make_formatter(machine)):
        done = run_scenario(Scenario(3, 1, (steps[1], *steps)), MachineUnderTest(machine))
    assert done.text.startswith("Open(ticket=Ticket(notes=[])) makes other changes on n2")

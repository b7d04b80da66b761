"""The cross-process check finds environment dependence and reports machines that cannot load."""

from __future__ import annotations

import time

import pytest

from jepsen_like.harness import properties
from jepsen_like.harness.cross_process import (
    FactoryLocation,
    SubprocessLoadError,
    check_across_processes,
    find_divergence_cause,
    locate_factory,
)
from jepsen_like.harness.properties import PropertyViolation
from paxos.testing.state_machine_suite import Factory
from tests.jepsen_like.harness import planted

NAMES = [b"ada", b"bob", b"cy", b"dan", b"eve", b"fay"]


@pytest.mark.slow
@pytest.mark.gate
def test_correct_state_machine_behaves_the_same_in_every_process() -> None:
    check_across_processes(locate_factory(planted.Counter), [b"add", b"fail", b"add"], [b"total"])


@pytest.mark.slow
@pytest.mark.gate
@pytest.mark.parametrize(
    ("machine", "commands", "differs"),
    [
        (planted.DrawsLots, [b"add"], "no setting"),
        (planted.Names, NAMES, "PYTHONHASHSEED"),
        (planted.AsksTheClock, [b"add"], "the clock"),
        (planted.AsksTheTimeZone, [], "the time zone"),
    ],
)
def test_environment_dependence_is_detected_with_its_cause(
    machine: Factory, commands: list[bytes], differs: str
) -> None:
    address = locate_factory(machine)
    with pytest.raises(PropertyViolation) as broken:
        check_across_processes(address, commands, [b"total"])
    assert broken.value.property_name == properties.SAME_ACROSS_PROCESSES
    assert find_divergence_cause(address, commands, [b"total"]).startswith(differs)


def test_local_class_is_rejected_with_a_hint_to_define_it_at_module_level() -> None:
    class Local(planted.Counter):
        pass

    with pytest.raises(SubprocessLoadError, match="define it at module level"):
        locate_factory(Local)


@pytest.mark.slow
@pytest.mark.gate
def test_missing_source_file_is_reported() -> None:
    address = FactoryLocation("nowhere", "/nowhere/at/all.py", "Counter")
    with pytest.raises(SubprocessLoadError, match="another process cannot run the state machine"):
        check_across_processes(address, [b"add"])


@pytest.mark.slow
@pytest.mark.gate
def test_process_exit_is_reported_and_the_next_check_still_runs() -> None:
    with pytest.raises(SubprocessLoadError, match="exited with status 7"):
        check_across_processes(locate_factory(planted.Exits), [b"add"])
    check_across_processes(locate_factory(planted.Counter), [b"add"])


class TalksOnStandardOutput(planted.Counter):
    def query(self, query: bytes) -> bytes:
        print("what is printed there is no answer")
        return super().query(query)


@pytest.mark.slow
@pytest.mark.gate
def test_printing_to_stdout_does_not_affect_the_check() -> None:
    check_across_processes(locate_factory(TalksOnStandardOutput), [b"add"], [b"total"])


class AsksEveryClock(planted.Counter):
    """Answers with the year, or the day, that one of Python's clocks shows: the query says which.

    Not with the hour: the other process is in another time zone as well.
    """

    def query(self, query: bytes) -> bytes:
        name = query.decode()
        if name in ("localtime", "gmtime"):
            return b"%d" % getattr(time, name)().tm_year
        if name in ("ctime", "asctime"):
            return str(getattr(time, name)()).split()[-1].encode()
        if name == "strftime":
            return time.strftime("%Y").encode()
        return b"%d" % (getattr(time, name)() // (10**14 if name.endswith("_ns") else 10**5))


@pytest.mark.slow
@pytest.mark.gate
@pytest.mark.parametrize(
    "clock",
    [
        *("time", "time_ns", "monotonic", "monotonic_ns", "perf_counter", "perf_counter_ns"),
        *("localtime", "gmtime", "ctime", "strftime", "asctime"),
    ],
)
def test_dependence_on_each_clock_function_is_detected(clock: str) -> None:
    with pytest.raises(PropertyViolation, match="in one process and"):
        check_across_processes(locate_factory(AsksEveryClock), [], [clock.encode()])

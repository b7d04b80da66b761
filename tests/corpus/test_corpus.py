"""A user's program that any release got right stays right.

See "The corpus" in docs/internals/compatibility-tests.md.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from pkgutil import resolve_name
from types import ModuleType

import pytest

from docs.public_names import PACKAGES, PUBLIC, status_of
from tests.corpus.breaks import BREAKS
from tests.corpus.corpus import HERE, PROGRAMS, Program, Run, open_runner
from tests.golden import release

QUICK = [pytest.mark.slow, pytest.mark.gate]
LONG = [pytest.mark.nightly, pytest.mark.alone]  # the order of their events needs an idle machine


def each_program(programs, quick_marks):
    cases = [
        pytest.param(
            each, id=each.name, marks=LONG if each.name.startswith("long/") else quick_marks
        )
        for each in programs
    ]
    return pytest.mark.parametrize("program", cases)


@pytest.fixture(scope="session")
def run() -> Iterator[Run]:
    with open_runner(HERE.parents[1]) as runner:
        yield runner


@pytest.fixture(scope="module", params=release.SINCE_0_8, ids=lambda each: each.version)
def released(request, tmp_path_factory) -> Iterator[tuple[str, Run]]:
    with open_runner(request.param.unpack(tmp_path_factory.mktemp("release"))) as runner:
        yield request.param.version, runner


@each_program([each for each in PROGRAMS if each.name not in BREAKS], QUICK)
def test_program_prints_its_output(program: Program, run: Run, tmp_path: Path) -> None:
    outcome = run(program, tmp_path)
    assert (outcome.status, outcome.output) == (0, program.output), outcome.errors


@each_program([each for each in PROGRAMS if each.name in BREAKS], QUICK)
def test_known_break_has_the_listed_symptom(program: Program, run: Run, tmp_path: Path) -> None:
    outcome = run(program, tmp_path)
    assert (outcome.status, outcome.output) != (0, program.output), "remove it from breaks.py"
    assert BREAKS[program.name].symptom in str(outcome)


@each_program(PROGRAMS, [pytest.mark.nightly])
def test_release_is_wrong_only_where_recorded(
    program: Program, released: tuple[str, Run], tmp_path: Path
) -> None:
    version, run = released
    outcome = run(program, tmp_path)
    is_wrong = (outcome.status, outcome.output) != (0, program.output)
    assert is_wrong == (version in program.wrong_in), str(outcome)


@each_program([each for each in PROGRAMS if each.name in BREAKS], [pytest.mark.nightly])
def test_known_break_worked_in_the_listed_release(program: Program, tmp_path: Path) -> None:
    with open_runner(BREAKS[program.name].worked_in.unpack(tmp_path)) as run:
        outcome = run(program, tmp_path)
    assert (outcome.status, outcome.output) == (0, program.output), outcome.errors


def test_every_program_has_an_output_and_every_break_a_program() -> None:
    assert [each.name for each in PROGRAMS if not each.output] == []
    assert set(BREAKS) <= {each.name for each in PROGRAMS}


def test_programs_use_only_public_names() -> None:
    text = "".join(each.path.read_text("utf-8") for each in PROGRAMS)
    assert not re.search(r"(from|import) tests\b", text)
    package = rf"(?:{'|'.join(PACKAGES)})[\w.]*"
    used = set(re.findall(rf"({package})\.(\w+)", text.replace("typed.", "paxos.typed.")))
    for module, names in re.findall(rf"from ({package}) import (\([^)]*|.*)", text):
        used |= {(module, name) for name in re.findall(r"\w+", names)}
    assert {("paxos.typed", "State"), ("paxos.tasks", "task")} <= used
    private = [
        (module, name)
        for module, name in used
        if not isinstance(resolve_name(f"{module}.{name}"), ModuleType)
        if status_of(resolve_name(module), name) not in PUBLIC
    ]
    assert private == []

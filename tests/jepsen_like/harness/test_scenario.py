"""Scenarios round-trip through tokens and JSON, and invalid ones are rejected."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jepsen_like.harness import Scenario, scenarios
from jepsen_like.harness.scenario import (
    LEADER,
    STEP_TYPES,
    Ask,
    BadScenario,
    Cut,
    PowerCut,
    Read,
    Wait,
    read_scenario,
    step_name,
)

SCENARIOS = scenarios(st.binary(), st.binary(), st.binary(), nodes_max=7, clients_max=9)
SMALL = Scenario(
    3,
    2,
    (Ask(1, b"\x00\xff", "goes on"), Read(2, b"", "local"), Cut(LEADER, "bridge"), PowerCut()),
    ("loss",),
    7,
)


@pytest.mark.slow
@given(SCENARIOS)
def test_scenario_round_trips_through_a_token_and_json(scenario: Scenario) -> None:
    assert read_scenario(scenario.token()) == scenario
    assert read_scenario(json.dumps(scenario.document())) == scenario


def test_token_is_short_and_shell_safe() -> None:
    token = Scenario(1, 1, (Ask(1, b"add"), Ask(1, b"add"))).token()
    assert len(token) < 70
    assert token.replace("-", "").replace("_", "").isalnum()


@pytest.mark.parametrize("text", [SMALL.token(), json.dumps(SMALL.document())])
def test_scenario_can_be_read_from_a_file(tmp_path: Path, text: str) -> None:
    path = tmp_path / "saved"
    path.write_text(text + "\n", encoding="utf-8")
    assert read_scenario(str(path)) == SMALL


def test_format_1_token_stays_readable() -> None:
    assert read_scenario("p1-izbUMdSJjtUx0IlWSizOVgLylBJTUpR0lMoTM0uKlWLxiBfkl6cWKSSXlijFxgIA") == (
        Scenario(1, 1, (Ask(1, b"add"), Ask(1, b"add"), PowerCut()))
    )


def test_each_step_type_has_a_unique_keyword() -> None:
    assert [step_name(kind.__new__(kind)) for kind in STEP_TYPES.values()] == list(STEP_TYPES)


def changed(**fields: object) -> str:
    return json.dumps({**Scenario(3, 2, (Wait(10),)).document(), **fields})


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("p1-", "truncated"),
        ("p1-!!!", "mistyped"),
        (SMALL.token()[:-4], "truncated"),
        ("no such file", "neither a token"),
        ("{", "not JSON"),
        ("{}", "exactly the fields"),
        (changed(format=2), "format 1"),
        (changed(nodes=0), "nodes must be an integer from 1 to 7"),
        (changed(nodes=True), "nodes must be an integer"),
        (changed(clients=10), "clients must be an integer"),
        (changed(seed=-1), "seed must be an integer"),
        (changed(weather=["rain"]), "weather must be a list of loss"),
        (changed(steps={}), "steps must be a list"),
        (changed(steps=[["dance"]]), "unknown step"),
        (changed(steps=[[]]), "unknown step"),
        (changed(steps=[["wait"]]), "'wait' takes milliseconds"),
        (changed(steps=[["wait", 10**6]]), "milliseconds must be an integer"),
        (changed(steps=[["kill", 4]]), "node must be an integer from 0 to 3"),
        (changed(steps=[["ask", 3, "x", "waits"]]), "client must be an integer from 1 to 2"),
        (changed(steps=[["ask", 1, "x", "hopes"]]), "patience must be one of waits"),
        (changed(steps=[["ask", 1, "\u20ac", "waits"]]), "must be a Latin-1 string"),
        (changed(steps=[["ask", 1, 5, "waits"]]), "must be a Latin-1 string"),
    ],
)
def test_invalid_scenario_is_rejected_with_the_reason(text: str, why: str) -> None:
    with pytest.raises(BadScenario, match=why):
        read_scenario(text)


def test_file_without_a_scenario_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "saved"
    path.write_text("hello", encoding="utf-8")
    with pytest.raises(BadScenario, match="contains neither"):
        read_scenario(str(path))


@pytest.mark.slow
@given(scenarios(st.just(b"add"), nodes_max=2, clients_max=1, faults=()))
def test_generated_scenario_respects_its_limits(scenario: Scenario) -> None:
    assert scenario.nodes <= 2
    assert scenario.clients == 1
    assert scenario.weather == ()
    assert all(isinstance(step, Ask | Wait) for step in scenario.steps)


def test_strategy_that_does_not_generate_bytes_raises_type_error() -> None:
    @given(scenarios(st.just("text")))  # type: ignore[arg-type]
    def draw(scenario: Scenario) -> None:
        pass

    with pytest.raises(TypeError, match="commands, queries and watches must be bytes"):
        draw()

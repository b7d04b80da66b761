"""``paxos fleet``, ``report`` and ``rollout`` against a real replica."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from paxos import blocking
from paxos.cli.options import CONFIG_ENV_VAR
from tests.cli.replicas import Replicas, json_lines, replicas
from tests.terminal.screens import COLUMNS, run_on_terminal

HOSTILE = "\x1b[31mred\x07"


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Replicas]:
    """A dedicated cluster, so that only these tests' sites appear."""
    with replicas(tmp_path_factory.mktemp("fleet") / "cluster", count=1) as cluster:
        cluster.start(1)
        cluster.leader()
        yield cluster


@pytest.mark.slow
def test_fleet_lists_unhealthy_sites_first_in_table_and_json(fleet: Replicas) -> None:
    assert fleet("fleet").stdout.startswith("no site has reported: run `paxos edge` there")
    fleet("config", "put", "eu/b/cam/fps", "25")
    for site in ("a", "b", "c"):
        assert fleet("report", f"eu/{site}", "cam/fps=30").stdout == f"eu/{site}: main is ok\n"
    ill = fleet("report", "eu/c", "--health", "bad", "--detail", f"{HOSTILE} {'x' * 90}", "--json")
    assert json_lines(ill)[0]["health"] == "bad"
    assert fleet("fleet").stdout.splitlines()[-1] == "3 sites: 1 bad, 1 drifts, 1 fine"
    assert "starts with 'us/'" in fleet("fleet", "us/").stdout
    worst, drifted, fine = json_lines(fleet("fleet", "eu/", "--json"))
    assert (worst["site"], worst["state"], worst["health"]) == ("eu/c", "bad", "bad")
    assert worst["detail"].startswith(HOSTILE)
    assert drifted["drifts"] == [{"name": "cam/fps", "wanted": "25", "runs": "30"}]
    assert (fine["site"], fine["state"], fine["revision"]) == ("eu/a", "fine", None)
    terminal = run_on_terminal("fleet", env={CONFIG_ENV_VAR: str(fleet.config)})
    assert all(len(line) <= COLUMNS for line in terminal.lines)
    assert r"\x1b[31mred\x07" in terminal.unwrapped
    assert b"\x1b[31mred" not in terminal.sent
    assert "red" in terminal.colours("bad")
    assert "cam/fps is 30, not 25" in terminal.unwrapped
    live = run_on_terminal(
        "fleet", "--live", "--refreshes", "1", env={CONFIG_ENV_VAR: str(fleet.config)}
    )
    assert "3 sites: 1 bad" in live.text
    for site in ("a", "b", "c"):
        assert fleet("fleet", "--forget", f"eu/{site}").exit_code == 0
    assert fleet("fleet", "--forget", "eu/a").exit_code == 1


@pytest.mark.slow
def test_rollout_can_be_paused_resumed_rolled_back_and_deleted(fleet: Replicas) -> None:
    fleet("config", "put", "n/1/fps", "25")
    fleet("config", "put", "n/3/fps", "25")
    for number in range(1, 5):
        fleet("report", f"n/{number}")
    begun = fleet(
        "rollout", "start", "up", "fps=30", "--canary", "n/1", "--by-hand", "--stages", "100%"
    )
    assert begun.stdout == "canary: 1 of 4 sites\nup is paused: canary is written\n"
    assert fleet("config", "get", "n/1/fps").stdout == "30\n"
    fleet("report", "n/1", "--health", "bad", "--detail", "hot")
    (there,) = json_lines(fleet("rollout", "status", "up", "--json"))
    assert there["ill"] == [{"site": "n/1", "detail": "hot"}]
    assert (there["phase"], there["reached"], there["sites"]) == ("paused", 1, 4)
    assert fleet("rollout", "resume", "up").stdout == "100%: 4 of 4 sites\nup is done\n"
    fleet("config", "put", "n/3/fps", "40")
    back = fleet("rollout", "rollback", "up")
    assert back.stdout == "up is rolling back\nup is rolled back\n"
    assert back.stderr == (
        "paxos: n/3/fps was changed since: it stays 40, and was 25 before the rollout\n"
    )
    settings = fleet("config", "list", "n/").stdout.splitlines()
    assert [line for line in settings if ".edge" not in line] == ["n/1/fps = 25", "n/3/fps = 40"]
    assert "rolled back" in fleet("rollout", "status").stdout

    options = ("--as-json", "--canary", "n/2", "--sites", "n/3,n/4")
    assert fleet("rollout", "start", "x", "fps=[3]", *options, "--soak", "0s").exit_code == 0
    assert json.loads(fleet("config", "get", "n/4/fps").stdout) == [3]

    options = ("--canary", "n/2", "--stages", "", "--partial")
    silent = fleet(
        "rollout", "start", "y", "fps=2", *options, "--soak", "0.1s", "--allow-silent", "n/*"
    )
    assert silent.stdout == "canary: 1 of 4 sites\ny is done\n"
    for name in ("up", "x", "y"):
        assert fleet("rollout", "forget", name).exit_code == 0
    assert fleet("rollout", "status").stdout == "there is no rollout\n"


@pytest.mark.parametrize(
    ("arguments", "culprit"),
    [
        (["report", "n/1", "fps"], "'fps' is not SETTING=VALUE"),
        (["report", "n/1", "--health", "ill"], "'ill' is not one of"),
        (["rollout", "start", "x", "fps"], "'fps' is not SETTING=VALUE"),
        (["rollout", "start", "x", "a=1", "a=2"], "the setting 'a' is given twice"),
        (["rollout", "start", "x", "a=1,", "--as-json"], "a: "),
        (["rollout", "start", "x", "a=1", "--stages", "few"], "write it like 1%,10%"),
        (["rollout", "start", "x", "a=1", "--tolerate", "few"], "write it like 5%"),
        (
            ["rollout", "start", "x", "a=1", "--sites", "s", "--stages", "9,1"],
            "stages must be increasing",
        ),
        (["rollout", "start", "x", "a=1", "--sites", "s,t", "--stages", "50%"], "(--partial)"),
        (["rollout", "start", "x", "a=1", "--canary", "typo"], "'typo' has never reported"),
        (["fleet", "--live", "--json"], "--live cannot be used with --json"),
        (["fleet", "--refreshes", "2"], "--refreshes requires --live"),
    ],
)
def test_invalid_arguments_exit_2_with_the_reason(
    fleet: Replicas, arguments: list[str], culprit: str
) -> None:
    refused = fleet(*arguments)
    assert refused.exit_code == 2
    assert culprit in refused.stderr


@pytest.mark.slow
def test_status_of_a_rollout_without_a_driver_names_the_command_that_continues_it(
    fleet: Replicas,
) -> None:
    with blocking.open_client(fleet.config) as client:
        client.rollouts.start("idle", {"fps": 1}, sites=["idle"], soak=0)
    assert "`paxos rollout resume idle`" in fleet("rollout", "status", "idle").stdout
    assert fleet("rollout", "resume", "idle").exit_code == 0
    assert "resume" not in fleet("rollout", "status", "idle").stdout
    assert fleet("rollout", "forget", "idle").exit_code == 0

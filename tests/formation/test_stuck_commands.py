"""The steps of "A command hangs or runs out of memory" in the manual, on three real nodes."""

from __future__ import annotations

import re

import pytest

import paxos
from paxos import typed
from tests.formation.deployment import TIMEOUT_S, Deployment
from tests.formation.theater import TOO_MANY, AddShow

pytestmark = pytest.mark.slow


def start(hosts: Deployment, names: str, fault: str) -> None:
    hosts.variables["FAULT"] = fault
    hosts.start(names, "--machine", "app=tests.formation.theater:machine")


def add_show(hosts: Deployment, seats: int, timeout: float = TIMEOUT_S) -> list[int]:
    with paxos.blocking.open_client(hosts.listed("abc").split(","), timeout=timeout) as client:
        return typed.BlockingClient(client, "app").submit(AddShow(seats), key=str(seats))


def doctor(hosts: Deployment, name: str) -> str:
    return " ".join(hosts.run(name, "doctor", "--timeout", "0.5", status=1).split())


def slot_after(words: str, text: str) -> int:
    match = re.search(rf"{words} slot (\d+)", text)
    assert match, text
    return int(match[1])


def wait_until_quorum_is_stuck(hosts: Deployment) -> list[str]:
    def find() -> list[str]:
        stuck = [
            name
            for name in "abc"
            if hosts.processes[name].poll() is not None or "call_hangs" in hosts.log(name)
        ]
        return stuck if len(stuck) >= 2 else []

    return hosts.until(find)


def assert_replicas_agree(hosts: Deployment) -> None:
    hosts.healthy("abc")
    hosts.until(lambda: len({hosts.status(name)["digest"] or name for name in "abc"}) == 1)


@pytest.mark.parametrize("fault", ["memory", "hang", "killed"])
def test_command_that_no_node_finished_is_named_and_can_be_rejected(
    hosts: Deployment, fault: str
) -> None:
    start(hosts, "abc", fault)
    hosts.healthy("abc")
    assert add_show(hosts, 1) == [1]
    with pytest.raises(paxos.OutcomeUnknown):
        add_show(hosts, TOO_MANY, timeout=5)
    first = wait_until_quorum_is_stuck(hosts)[0]
    report = doctor(hosts, first)
    assert "could not listen" not in report
    slot = slot_after("AddShow in", report)
    status = hosts.run(first, "status", "--check", status=None)
    assert "needs attention" in status or "no replica responded" in status
    assert "`paxos doctor`" in " ".join(status.split())

    hosts.kill("abc")
    start(hosts, "abc", fault)
    stuck = wait_until_quorum_is_stuck(hosts)
    hosts.kill("abc")
    assert f"AddShow in slot {slot}" in hosts.log(first)
    for name in "abc":
        report = doctor(hosts, name)
        assert slot_after("finished through", report) < slot
        if name in stuck and fault != "killed":
            for text in (report, hosts.log(name)):
                assert f"the command AddShow in slot {slot}" in text
                assert f"['AddShow', {{'seats': {TOO_MANY}}}]" in text
                assert "raise CommandFailed" in text

    start(hosts, "abc", "rejected")
    assert add_show(hosts, 2) == [1, 2]
    assert_replicas_agree(hosts)
    hosts.kill("abc")
    assert f"AddShow in slot {slot}" not in doctor(hosts, first)


@pytest.mark.parametrize("remedy", ["more memory", "recover"])
@pytest.mark.parametrize("confirm", ["always", "deployments"])
def test_command_that_one_node_finished_is_kept(
    hosts: Deployment, remedy: str, confirm: str
) -> None:
    start(hosts, "a", "none")
    start(hosts, "bc", "memory")
    cluster, ids = hosts.healthy("abc")
    hosts.run("a", "policy", "--confirm", confirm)
    assert add_show(hosts, 1) == [1]
    hosts.transfer_leadership(ids["a"])
    if confirm == "always":  # no second node can confirm the result
        with pytest.raises(paxos.OutcomeUnknown):
            add_show(hosts, TOO_MANY, timeout=5)
    else:
        assert add_show(hosts, TOO_MANY) == [1, TOO_MANY]
    assert wait_until_quorum_is_stuck(hosts) == ["b", "c"]
    hosts.kill("abc")
    slot = slot_after("AddShow in", doctor(hosts, "b"))
    assert slot_after("finished through", doctor(hosts, "a")) >= slot

    if confirm == "deployments":  # a client has the result, so this is the wrong remedy
        start(hosts, "a", "rejected")
        assert hosts.exit_status("a") != 0
        assert "this code does not reproduce the log" in hosts.log("a")
        hosts.kill("a")

    if remedy == "more memory":
        start(hosts, "abc", "none")
        assert_replicas_agree(hosts)
        hosts.run("a", "snapshot")
        hosts.kill("abc")
    else:
        hosts.variables["FAULT"] = "none"
        for name in "abc":
            (hosts.root / name).rename(hosts.root / f"{name}.old")
        source = ("--from", hosts.root / "a.old", "--yes-lose-data", cluster)
        hosts.run("a", "recover", hosts.root / "a", "--url", hosts.urls["a"], *source)
    start(hosts, "abc", "memory")  # no node has to run the command again
    assert_replicas_agree(hosts)
    assert add_show(hosts, 2) == [1, TOO_MANY, 2]

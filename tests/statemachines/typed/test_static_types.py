"""Static types of a typed state machine's calls, checked with mypy on the example."""

from __future__ import annotations

from pathlib import Path

import pytest
from mypy import api

from tests.docs.pages import ROOT

PROGRAM = """\
import paxos
from examples.bank import Balance, Bank, Deposit
from paxos import typed
from paxos.typed import Watch

async def use(client: paxos.Client, blocking: paxos.blocking.Client) -> None:
    bank = typed.Client(client, "bank")
    reveal_type(await bank.submit(Deposit("ann", 1)))  # is "int"
    reveal_type(await bank.read(Balance("ann")))  # is "int | None"
    reveal_type(typed.BlockingClient(blocking, "bank").submit(Deposit("ann", 1)))  # is "int"
    await bank.submit(Balance("ann"))  # [arg-type]
    await bank.submit(Deposit("ann", "1"))  # [arg-type]

class Wrong(typed.Command[Bank, int]):
    def apply(self, bank: Bank, at: paxos.Stamp) -> str:  # [override]
        return ""

class Rich(Watch[Bank, str], name="Wealthy"):
    def answer(self, bank: Bank) -> str | None:
        return None

def wait(bank: typed.BlockingClient) -> None:
    reveal_type(bank.watch(Rich(), timeout=1))  # is "str"

def follow(bank: typed.BlockingClient, machine: typed.Machine[Bank]) -> None:
    batch = next(bank.changes(machine))
    reveal_type(batch.of(lambda state: state.money)[0].key)  # is "str"
    reveal_type(batch.of(lambda state: state.money)[0].value)  # is "int"

async def mirror(client: paxos.Client, machine: typed.Machine[Bank]) -> None:
    await typed.publish(client, "bank", machine, "money", "shared/money/")

def mirror_in_thread(client: paxos.blocking.Client, machine: typed.Machine[Bank]) -> None:
    typed.publish(client, "bank", machine, "money", "shared/money/")
"""


@pytest.mark.slow
def test_mypy_infers_result_types_and_flags_invalid_calls(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(ROOT)
    program = tmp_path / "program.py"
    program.write_text(PROGRAM)
    found, errors, _ = api.run(["--strict", "examples/bank.py", str(program)])
    assert errors == ""
    told = [line for line in found.splitlines() if "program.py:" in line]
    wanted = [
        (f"program.py:{number}:", line.partition("  # ")[2])
        for number, line in enumerate(PROGRAM.splitlines(), 1)
        if "  # " in line
    ]
    assert len(told) == len(wanted), found
    for line, (place, text) in zip(told, wanted, strict=True):
        assert place in line
        assert text in line
    assert "examples/bank.py" not in found

"""The fingerprint changes with whatever a command's result may depend on, and with little else."""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import replace
from importlib import import_module

import pytest

from paxos.runtime.user_code.code_fingerprint import fingerprint_code
from statemachines.task_log.machine import DEFAULT_LIMITS, TaskLog
from tests.evolution.rollout import module_of

BANK = """
import enum, functools, logging, types
from dataclasses import dataclass, field
from decimal import Decimal
from paxos import CommandFailed, typed

LIMIT = 100
BLOCKED = {"ann", "bob", "cy"}
FEES = types.MappingProxyType({"wire": Decimal("0.5")})
log = logging.getLogger("bank")
settings = types.SimpleNamespace(daily=7, database="db-1")

class LazySettings:
    @property
    def __class__(self):
        raise RuntimeError("not configured")

    def __getattr__(self, name):
        return {"WEEKLY": 8}[name]

lazy = LazySettings()

class Tier(enum.Enum):
    GOLD = 9

@functools.cache
def rounded(cents, step=10):
    return cents // step

@dataclass
class Account:
    cents: int = 0

    @property
    def is_rich(self):
        return self.cents > 11

@dataclass
class Bank(typed.State):
    accounts: dict[str, Account] = field(default_factory=dict)

@dataclass(frozen=True)
class Pay(typed.Command[Bank, int]):
    name: str
    cents: int

    def apply(self, bank, at):
        log.info("pay")
        if self.cents > LIMIT or self.name in BLOCKED or bank.accounts[self.name].is_rich:
            raise CommandFailed("no")
        return rounded(self.cents) + FEES["wire"] + settings.daily + lazy.WEEKLY + Tier.GOLD.value

@dataclass(frozen=True)
class Count(typed.Query[Bank, int]):
    def answer(self, bank):
        return len(bank.accounts) + 12

def machine():
    return typed.Machine(Bank, Pay, Count, check_determinism=False)
"""


def fingerprint(old="", new=""):
    assert old in BANK
    return fingerprint_code({"bank": module_of(BANK.replace(old, new)).machine()})


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("LIMIT = 100", "LIMIT = 200"),
        ("> LIMIT", ">= LIMIT"),
        ('"cy"', '"dee"'),
        ('"0.5"', '"0.6"'),
        ("daily=7", "daily=70"),
        ('"WEEKLY": 8', '"WEEKLY": int("80")'),
        ("GOLD = 9", "GOLD = 90"),
        ("step=10", "step=20"),
        ("> 11", "> 110"),
    ],
)
def test_edit_that_can_change_a_result_changes_the_fingerprint(old, new):
    assert fingerprint(old, new) != fingerprint()


@pytest.mark.parametrize(
    ("old", "new"), [("LIMIT = ", "# a comment\n\nLIMIT = "), ("db-1", "db-2"), ("+ 12", "+ 13")]
)
def test_values_that_no_command_names_are_no_part_of_the_fingerprint(old, new):
    assert fingerprint(old, new) == fingerprint()


def test_module_that_a_command_imports_later_is_part_of_the_fingerprint(tmp_path, monkeypatch):
    prints = []
    for number, rate in enumerate([900, 900, 950]):
        (package := tmp_path / f"bank_{number}").mkdir()
        (package / "__init__.py").write_text(BANK)
        (package / "pricing.py").write_text(f"RATE = {rate}")
        monkeypatch.syspath_prepend(tmp_path)
        prints.append(fingerprint_code({"bank": import_module(package.name).machine()}))
        del sys.modules[package.name]
    assert prints[0] == prints[1] != prints[2]


def test_constructor_arguments_are_part_of_the_fingerprint():
    class Limited:
        def __init__(self, limit):
            self.limit = limit

        def apply(self, command, at):
            return command[: self.limit]

    smaller = replace(DEFAULT_LIMITS, labels_max=1)
    machines = [Limited(1), Limited(1), Limited(2), TaskLog(), TaskLog(), TaskLog(smaller)]
    prints = [fingerprint_code({"m": each}) for each in machines]
    assert [prints.index(each) for each in prints] == [0, 0, 2, 3, 3, 5]


@pytest.mark.slow
def test_processes_with_other_hash_seeds_have_one_fingerprint():
    program = (
        "from tests.runtime.user_code.test_code_fingerprint import fingerprint, fingerprint_code\n"
        "from tests.golden import hotel\n"
        "print(fingerprint(), fingerprint_code({'hotel': hotel.machine()}))"
    )
    outputs = {
        subprocess.check_output(
            [sys.executable, "-c", program], env=os.environ | {"PYTHONHASHSEED": n}
        )
        for n in "12"
    }
    assert len(outputs) == 1


@pytest.mark.usefixtures("autojump_clock")
async def test_node_serves_code_that_has_no_fingerprint(memory_cluster, ledger_name, monkeypatch):
    def fail(machines):
        raise RecursionError

    monkeypatch.setattr("paxos.runtime.user_code.monitor.fingerprint_code", fail)
    async with memory_cluster() as cluster:
        await cluster.start()
        async with cluster.client() as client:
            assert (await client.submit(ledger_name, b"x")).slot > 0


LAZY_PACKAGE = """
import importlib, os

def __getattr__(name):
    if name not in ("RATE", "cents"):
        raise AttributeError(name)
    globals()[name] = int(os.environ["RATE"])
    return globals()[name]
"""

LAZY_MACHINE = """
import concurrent.futures, xml
import paxos, lazy, plain.settings

class Machine:
    def apply(self, order, at):
        {body}
"""


def fingerprints_around(tmp_path, body, statement="", rate="1"):
    """Return the fingerprints before and after a statement, in a new process."""
    files = {
        "lazy/__init__.py": LAZY_PACKAGE,
        "plain/__init__.py": "",
        "plain/settings.py": "import os; LIMIT = os.environ['RATE']",
        "plain/pricing.py": "TAX = 7",
        "helper.py": "TAX = 7",
        "app.py": LAZY_MACHINE.format(body=body),
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        if not (tmp_path / name).exists():
            (tmp_path / name).write_text(text)
    program = (
        "from paxos.runtime.user_code.code_fingerprint import fingerprint_code\n"
        "from app import *\n"
        "print(fingerprint_code({'m': Machine()}))\n"
        f"{statement}\n"
        "print(fingerprint_code({'m': Machine()}))"
    )
    options = {"cwd": tmp_path, "env": os.environ | {"RATE": rate}}
    return subprocess.check_output([sys.executable, "-B", "-c", program], **options).split()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("body", "statement"),
    [
        ("raise paxos.CommandFailed(order.fleet)", "paxos.CommandFailed; import paxos.fleet"),
        ("return lazy.RATE + order.cents", "lazy.RATE, lazy.cents"),
        ("return concurrent.futures.ProcessPoolExecutor", "Machine().apply(0, 0)"),
        ("return plain, xml, order.pricing, order.dom", "import plain.pricing, xml.dom"),
        ("return order.mailbox", "import mailbox"),
        ("from xml import dom; return dom.XML_NAMESPACE", "Machine().apply(0, 0)"),
    ],
)
def test_first_use_of_something_lazy_does_not_change_the_fingerprint(tmp_path, body, statement):
    before, after = fingerprints_around(tmp_path, body, statement)
    assert before == after


@pytest.mark.slow
@pytest.mark.parametrize(
    "body",
    [
        "return lazy.RATE",
        "return plain.settings.LIMIT",
        "alias = lazy; return alias.RATE",
        "from plain.settings import LIMIT; return LIMIT",
        "from plain import settings; return settings.LIMIT",
    ],
)
def test_lazy_attribute_or_submodule_that_a_command_reads_is_included(tmp_path, body):
    assert fingerprints_around(tmp_path, body) != fingerprints_around(tmp_path, body, rate="2")


@pytest.mark.slow
def test_source_of_a_top_level_module_that_a_command_imports_is_included(tmp_path):
    before = fingerprints_around(tmp_path, "import helper")
    (tmp_path / "helper.py").write_text("TAX = 19")
    assert fingerprints_around(tmp_path, "import helper") != before

"""Tasks whose submitter and worker run different code."""

from __future__ import annotations

import importlib
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType

import pytest

import paxos
from paxos import typed
from paxos.blocking import Client
from paxos.client.sync.wrappers import SyncIterator, run_sync
from paxos.core.errors import MachineIncompatible
from paxos.tasks import TaskLog
from paxos.tasks.attempt import logger
from paxos.tasks.handlers import collect_task_functions
from statemachines.task_log.format import DONE
from tests.waiting import HANG_GUARD_S

Deploy = Callable[[str, str], ModuleType]

HEADER = "from dataclasses import dataclass\nfrom paxos.tasks import task\n"
PURGE = """
@dataclass(frozen=True)
class Purge:
    dry_run: bool = %s
    %s
@task
def purge(requests: list[Purge]) -> tuple[str, Purge]:
    return repr(requests[0].dry_run), Purge()
"""
CLEANUP = "@task(attempts=1)\ndef cleanup() -> str:\n    return __name__ + %r\n"


@pytest.fixture
def client() -> Iterator[Client]:
    with paxos.blocking.open_local({"tasks": TaskLog}, 1) as opened:
        yield opened


@pytest.fixture
def deploy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Deploy]:
    """Write a module and import it anew."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    names = set()

    def write(name: str, source: str) -> ModuleType:
        (tmp_path / f"{name}.py").write_text(HEADER + source)
        names.add(name)
        sys.modules.pop(name, None)
        importlib.invalidate_caches()
        return importlib.import_module(name)

    yield write
    for name in names:
        del sys.modules[name]


def wait_until_declined(client: Client, task_id: str) -> str:
    """Return the reason once a worker has released the task."""
    changes = SyncIterator(client.tasks._wrapped.log.watch("task", task_id, after=0))
    return next(change.reason for change in changes if change.reason)


@pytest.mark.parametrize("extra", [("", ""), ("note: str = ''", ""), ("", "note: str = ''")])
def test_changed_default_changes_neither_arguments_nor_results(
    client: Client, deploy: Deploy, extra: tuple[str, str]
) -> None:
    old = deploy("jobs", PURGE % (True, extra[0]))
    handle = client.tasks.submit(old.purge, [old.Purge(dry_run=True)])
    with client.tasks.worker(deploy("jobs", PURGE % (False, extra[1]))):
        assert handle.result() == ("True", old.Purge(dry_run=False))


@pytest.mark.parametrize("other_code", ["", "!"])
def test_function_of_the_same_name_leaves_the_task_to_its_own_function(
    client: Client, deploy: Deploy, other_code: str
) -> None:
    sessions, invoices = deploy("sessions", CLEANUP % ""), deploy("invoices", CLEANUP % other_code)
    handle = client.tasks.submit(sessions.cleanup)
    with client.tasks.worker(invoices):
        assert "@task(kind=" in wait_until_declined(client, handle.id)
        with client.tasks.worker(sessions):
            assert handle.result() == "sessions"


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (CLEANUP % "", CLEANUP.replace("attempts=1", "kind='cleanup'") % ""),
        ("@task\ndef cleanup() -> str: ...\n", CLEANUP % ""),
        (CLEANUP % "!", CLEANUP.replace("attempts=1", "kind='cleanup'") % ""),
    ],
    ids=["moved", "stub", "moved and changed"],
)
def test_task_runs_in_the_module_that_its_function_has_moved_to(
    client: Client, deploy: Deploy, before: str, after: str
) -> None:
    handle = client.tasks.submit(deploy("jobs", before).cleanup)
    deploy("jobs", "")
    with client.tasks.worker(deploy("sessions", after)):
        assert handle.result() == "sessions"


@pytest.mark.parametrize("other", [CLEANUP % "", "@task\ndef cleanup() -> None:\n    pass\n"])
def test_task_of_a_module_that_the_worker_lacks_waits_until_the_function_has_its_kind(
    client: Client, deploy: Deploy, other: str
) -> None:
    handle = client.tasks.submit(deploy("jobs", CLEANUP % "").cleanup)
    deploy("jobs", "")
    with client.tasks.worker(deploy("sessions", other)):
        reason = wait_until_declined(client, handle.id)
    assert "jobs.cleanup" in reason
    assert "@task(kind='cleanup')" in reason
    with client.tasks.worker(
        deploy("sessions", CLEANUP.replace("attempts=1", "kind='cleanup'") % "")
    ):
        assert (handle.result(), handle.status().attempt) == ("sessions", 1)


def test_stub_with_the_id_of_the_real_functions_call_returns_that_task(
    client: Client, deploy: Deploy
) -> None:
    for module, source in [("jobs", CLEANUP % ""), ("stubs", "@task\ndef cleanup() -> str: ...")]:
        client.tasks.submit(deploy(module, source).cleanup.options(id="7"))
    assert [each.id for each in client.tasks.list()] == ["7"]


def test_task_that_an_old_worker_cannot_read_waits_for_a_new_one(
    client: Client, deploy: Deploy
) -> None:
    source = "@task(attempts=1)\ndef mail(%s) -> None: ...\n"
    old, new = deploy("jobs", source % ""), deploy("jobs", source % "language: str = 'en'")
    with client.tasks.worker(old):
        handle = client.tasks.submit(new.mail, "de")
        assert "language" in wait_until_declined(client, handle.id)
        assert client.tasks.submit(new.mail).result() is None
    with client.tasks.worker(new):
        assert (handle.result(), handle.status().attempt) == (None, 1)


def test_same_id_returns_the_task_for_an_equal_call_only(client: Client, deploy: Deploy) -> None:
    source = "@task(attempts=%d)\ndef pay(meta: dict[str, int], note: str = '') -> None: ...\n"
    old, new = (deploy("jobs", source % attempts).pay.options(id="7") for attempts in (3, 5))
    client.tasks.submit(old, {"a": 1, "b": 2})
    client.tasks.submit_many([new.call({"b": 2, "a": 1}, ""), new.options(id="8").call({})])
    assert [each.id for each in client.tasks.list()] == ["7", "8"]
    with pytest.raises(paxos.CommandFailed, match="other content"):
        client.tasks.submit(new, {"a": 1, "b": 3})


@pytest.mark.parametrize(
    ("source", "kinds"),
    [
        ("@task\ndef send() -> None: ...\n", ["send"]),
        ("@task\ndef send() -> None: ...\n__all__ = ['cleanup']\n", ["cleanup", "send"]),
        ("", ["cleanup"]),
    ],
)
def test_module_stands_for_an_imported_task_only_if_it_exports_it_or_has_no_other(
    deploy: Deploy, caplog: pytest.LogCaptureFixture, source: str, kinds: list[str]
) -> None:
    deploy("sessions", CLEANUP % "")
    module = deploy("mail", "from sessions import cleanup\n" + source)
    assert [each.kind for each in collect_task_functions([module])] == kinds
    assert ("cleanup is only imported" in caplog.text) == ("cleanup" not in kinds)


@pytest.mark.parametrize(
    "source",
    ["from app.tasks import send\n", "from app_tasks import send\n__all__ = ['send']\n"],
    ids=["submodule", "exported"],
)
def test_module_that_defines_no_task_stands_for_all_that_it_imports(
    deploy: Deploy, monkeypatch: pytest.MonkeyPatch, source: str
) -> None:
    deploy("sessions", CLEANUP % "")
    tasks = deploy("app_tasks", "@task\ndef send() -> None: ...\n")
    if "app.tasks" in source:
        monkeypatch.setitem(sys.modules, "app.tasks", tasks)
        tasks.send.__module__ = "app.tasks"
    module = deploy("app", "from sessions import cleanup\n" + source)
    assert [each.kind for each in collect_task_functions([module])] == ["cleanup", "send"]


SHOP = """
from paxos import typed
%s
@dataclass
class Shop(typed.State):
    def due(self) -> int | None: return None
    def pass_time(self, at): %s
@dataclass(frozen=True)
class Order(typed.Command[Shop, None]):
    def apply(self, shop, at): %s
def machine(): return typed.Machine(Shop, Order)
"""
MAIL = "@task(attempts=7)\ndef mail(to: str, text: str = '') -> str:\n    return __name__\n"


def redeploy_shop(deploy: Deploy, task: str, call: str, *, in_timer: bool = False) -> None:
    """Start new code under the old code's schema, and compare their states after a command."""
    machines = []
    for source, statement in [(MAIL, "mail.enqueue('a', 'b')"), (task, call)]:
        bodies = (statement, "pass") if in_timer else ("pass", statement)
        machines.append(deploy("shop", SHOP % (source, *bodies)).machine())
        schema = machines[0].common_schema(1, [machines[0].describe()], b"", True)
        machines[-1].adopt(1, schema)
        machines[-1].apply(typed.request_bytes(sys.modules["shop"].Order()), paxos.Stamp(1, 0, 1))
    assert list(machines[0].snapshot()) == list(machines[1].snapshot())


@pytest.mark.parametrize("in_timer", [False, True])
@pytest.mark.parametrize(
    ("task", "call", "text"),
    [
        (MAIL.replace("mail", "email"), "email.enqueue('a', 'b')", r"@task\(kind='mail'\)"),
        (MAIL.replace("to:", "address:"), "mail.enqueue('a', 'b')", "parameter to of task mail"),
    ],
    ids=["function", "parameter"],
)
def test_node_refuses_code_that_renames_an_enqueued_task(
    deploy: Deploy, task: str, call: str, text: str, in_timer: bool
) -> None:
    with pytest.raises(MachineIncompatible, match=text):
        redeploy_shop(deploy, task, call, in_timer=in_timer)


@pytest.mark.parametrize(
    ("task", "call"),
    [
        ("from sessions import mail", "mail.enqueue('a', 'b')"),
        (MAIL.replace("mail", "email").replace("7", "2, kind='mail'"), "email.enqueue('a', 'b')"),
        (MAIL.replace("= ''", "= '', language: str = ''"), "mail.enqueue('a', 'b')"),
        (MAIL.replace("to: str, text: str = ''", "text: str, to: str"), "mail.enqueue('b', 'a')"),
    ],
    ids=["moved", "kind kept", "parameter added", "parameters reordered"],
)
def test_refactored_task_is_enqueued_with_the_same_bytes(
    deploy: Deploy, task: str, call: str
) -> None:
    deploy("sessions", MAIL.replace("7", "7, kind='mail'"))
    redeploy_shop(deploy, task, call)


def test_node_refuses_code_that_enqueues_another_modules_function_of_the_same_name(
    deploy: Deploy,
) -> None:
    """The outbox stores only the kind, so a waiting mail would run as the other function."""

    def shop(module: str, source: str = MAIL) -> typed.Machine:
        deploy(module, source)
        return deploy(
            "shop", SHOP % (f"from {module} import mail", "pass", "mail.enqueue('a')")
        ).machine()

    old = shop("emails")
    schema = old.common_schema(1, [old.describe()], b"", True)
    with pytest.raises(MachineIncompatible, match=r"sms\.mail, .* emails\.mail.*kind='mail'"):
        shop("sms").adopt(1, schema)
    moved = shop("messages", MAIL.replace("7", "7, kind='mail'"))
    moved.adopt(1, schema)
    assert moved.common_schema(1, [moved.describe()], schema, True) == schema


def test_enqueued_task_may_move_together_with_the_state_class(deploy: Deploy) -> None:
    old, new = (
        deploy(module, SHOP % (MAIL, "pass", "mail.enqueue('a')")).machine()
        for module in ("deployed", "shop")
    )
    schema = old.common_schema(1, [old.describe()], b"", True)
    new.adopt(1, schema)
    assert new.common_schema(1, [old.describe(), new.describe()], schema, True) == schema


def test_enqueued_task_is_left_to_its_own_function(
    deploy: Deploy, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = deploy("shop", SHOP % (MAIL, "pass", "mail.enqueue('a')"))
    newsletter = deploy("newsletter", MAIL.replace("7", "1"))
    warned = threading.Event()
    monkeypatch.setattr(
        logger(), "warning", lambda *args: "shop.mail" in str(args) and warned.set()
    )
    with paxos.blocking.open_local({"tasks": TaskLog, "shop": shop.machine}, 1) as client:
        typed.BlockingClient(client, "shop").submit(shop.Order())
        with client.tasks.worker(newsletter, name="a", concurrency=9):
            assert warned.wait(HANG_GUARD_S)
            with client.tasks.worker(shop, name="b"):
                log = client.tasks._wrapped.log
                done = next(c for c in SyncIterator(log.watch(after=0)) if c.state == DONE)
        assert client.tasks.handle(shop.mail, done.id).result() == "shop"
        assert run_sync(log.get(done.id)).task.spec.attempts == 7


def test_machine_refuses_to_enqueue_two_functions_of_one_kind(deploy: Deploy) -> None:
    deploy("newsletter", MAIL)
    source = SHOP % (
        "import newsletter\n" + MAIL,
        "newsletter.mail.enqueue('a')",
        "mail.enqueue('a')",
    )
    with pytest.raises(TypeError, match=r"@task\(kind="):
        deploy("shop", source).machine()

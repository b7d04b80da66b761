"""What becomes of the state after an edit."""

import os
import shutil
import signal
import subprocess
import sys
from dataclasses import astuple

import pytest

import paxos
from paxos import typed
from paxos.core.errors import MachineIncompatible
from paxos.tasks import task
from tests.development.shop_source import EDITS, SHOP
from tests.waiting import wait_until

CENTS = "    cents: int\n"
ORDERS = "    orders: dict[UUID, Order] = field(default_factory=dict)\n"
FACTORY = "def machine("
DOUBLE = """def double(shop, at):
    for order in shop.orders.values():
        order.cents *= 2


def machine("""
MIGRATION = (FACTORY, DOUBLE, "version=1", "version=2, migrate=double")

KEPT = {
    **{name: pairs for name, pairs in EDITS.items() if name != "rename"},
    "no edit": (),
    "removed command": ("Restock, Buy, Orders,", "Restock, Orders,"),
    "renamed command": ("Buy", "Purchase"),
    "renamed record": ("Order]", "Sale]", "Order:", "Sale:", "Order(", "Sale("),
    "version": ("version=1", "version=3"),
    "wider type": (CENTS, "    cents: float | None\n"),
    "sorted map": (
        "stock: dict[str, int] = field(default_factory=dict)",
        "stock: typed.SortedMap[str, int] = field(default_factory=typed.SortedMap)",
    ),
    "plain state": (
        "(typed.State)",
        "",
        "@dataclass\nclass Order",
        "@dataclass(frozen=True)\nclass Order",
    ),
    "stricter constructor": (
        CENTS,
        f"{CENTS}\n    def __post_init__(self):\n        assert '@' in self.email\n",
    ),
}

MOVED = {
    "state.stock was removed or renamed": EDITS["rename"],
    "state.orders[].cents was removed or renamed": (CENTS, "    price: int = 0\n"),
    "state.orders[].cents has changed from int to str": (CENTS, "    cents: str\n"),
    "state.orders[].note is new and has no default": (CENTS, f"{CENTS}    note: str\n"),
    "version 1, which the code no longer supports": ("version=1", "version=2, oldest_version=2"),
}


def cents(orders):
    return [order.cents for order in orders]


@pytest.mark.parametrize("name", KEPT)
def test_edit_that_fits_keeps_the_state_as_the_old_code_left_it(project, name, caplog):
    order = project.seed()
    caplog.clear()
    if name == "stricter constructor":  # a client builds its results with the constructor
        with project.run(*KEPT[name]) as (code, shop, _):
            assert shop.submit(code.Restock("lamp", 1)) == 9
    else:
        assert [astuple(each)[:4] for each in project.orders(*KEPT[name])] == [astuple(order)]
    assert [astuple(each) for each in project.orders()] == [astuple(order)]  # the edit is undone
    assert not caplog.text


@pytest.mark.parametrize("reason", MOVED)
def test_edit_that_does_not_fit_moves_the_state_aside_with_one_line(project, reason, caplog):
    project.seed()
    (project.data / "workers.lock").touch()
    caplog.clear()
    assert project.orders(*MOVED[reason]) == []
    (record,) = caplog.records
    assert record.levelname == "ERROR"
    assert reason in record.message
    assert str(project.data / "aside-1") in record.message
    assert (project.data / "workers.lock").exists()
    assert cents(project.orders(data=project.data / "aside-1")) == [900]


def test_new_code_applies_to_new_commands_and_keys_survive(project):
    first = project.seed()
    with project.run(*EDITS["price"], *EDITS["record field"]) as (code, shop, _):
        assert shop.submit(code.Buy("ann", "lamp"), key="cart-1").id == first.id
        assert shop.submit(code.Buy("bob", "lamp")).id != first.id
        assert cents(shop.read(code.Orders())) == [900, 1200]


def test_added_command_is_accepted_at_once(project):
    with project.run(*KEPT["removed command"]) as (code, shop, _):
        shop.submit(code.Restock("lamp", 1))
    with project.run() as (code, shop, _):
        assert shop.submit(code.Buy("ann", "lamp")).cents == 900


def test_changed_default_does_not_change_stored_records(project):
    project.seed(CENTS, "    cents: int = 900\n")
    assert cents(project.orders(CENTS, "    cents: int = 1000\n")) == [900]


def test_added_index_covers_the_old_records(project):
    project.seed()
    index = (ORDERS, f'{ORDERS}    by_email = typed.Index("orders", "email")\n')
    query = ("list(shop.orders.values())", 'list(shop.by_email.find("ann"))')
    assert cents(project.orders(*index, *query)) == [900]


def test_migration_runs_once_and_cannot_be_lowered(project, caplog):
    project.seed()
    assert cents(project.orders(*MIGRATION)) == [1800]
    assert cents(project.orders(*MIGRATION)) == [1800]
    assert cents(project.orders()) == [900]  # the copy from before the migration
    assert cents(project.orders(*MIGRATION, "*= 2", "*= 3")) == [2700]
    for each in project.data.glob("aside-*"):
        shutil.rmtree(each)
    assert project.orders() == []
    assert "was migrated to version 2" in caplog.text


def test_edited_branch_with_a_migration_migrates_again_and_is_told_of_its_own_data(project, caplog):
    project.seed()
    project.orders(*MIGRATION)
    with project.run(*MIGRATION) as (code, shop, _):
        shop.submit(code.Buy("bob", "lamp"))
    assert cents(project.orders("cents=900", "cents=901")) == [900]
    assert "stays aside" not in caplog.text
    for _ in range(2):
        assert cents(project.orders(*MIGRATION, "cents=900", "cents=901")) == [1800]
    assert caplog.text.count("stays aside") == 1
    assert f"PAXOS_DATA={project.data / 'aside-'}" in caplog.text


def test_edited_branch_that_takes_the_current_state_is_told_of_its_own(project, caplog):
    branch = (*EDITS["record field"], "cents=900")
    project.seed(*branch, "cents=1200, note='gift'")
    project.seed()
    assert cents(project.orders(*branch, "cents=1300, note='gift'")) == [900]
    project.orders(*branch, "cents=1400, note='gift'")
    assert caplog.text.count(f"PAXOS_DATA={project.data / 'aside-1'}") == 1


def test_each_of_two_incompatible_branches_gets_its_own_data_back(project, caplog):
    branch = (*EDITS["record field"], "cents=900", "cents=1200, note='gift'")
    project.seed(*branch)
    project.seed()
    for _ in range(2):
        assert cents(project.orders(*branch)) == [1200]
        assert cents(project.orders()) == [900]
    assert caplog.text.count("state brought back") == 4
    assert len(list(project.data.glob("aside-*"))) == 1


@pytest.mark.parametrize("is_used", [False, True])
def test_state_that_fits_again_returns_unless_its_stand_in_was_used(project, is_used):
    project.seed()
    required = (CENTS, f"{CENTS}    note: str\n", "cents=900", "cents=1200, note='gift'")
    with project.run(*required, builtins=True) as (_, _, node):
        node.client.config.put("started", 1)
    (project.seed if is_used else project.orders)(*required)
    assert cents(project.orders(*EDITS["record field"])) == [1200 if is_used else 900]


def test_state_that_returns_to_edited_code_keeps_its_copy(project):
    project.seed()
    project.orders(*EDITS["rename"])
    copies = {name: data for name, data in project.files().items() if name.startswith("aside-")}
    assert cents(project.orders(*EDITS["record field"])) == [900]
    assert copies
    assert copies.items() <= project.files().items()


def test_script_with_fewer_machines_brings_back_no_abandoned_state(project):
    def count(machines):
        with project.open({"counter": Counter, **machines}) as node:
            return node.client.submit("counter", b"").data

    assert [count({"shop": project.load().machine}), count({})] == [b"1", b"2"]
    project.seed()
    assert count({}) == b"3"
    renamed = {"shop": project.load(*EDITS["rename"]).machine}
    assert [count(renamed), count({}), count(renamed)] == [b"1", b"2", b"3"]


def test_branch_gets_its_data_back_after_one_with_another_machine(project):
    project.seed()
    with project.open({"shop": project.load(*EDITS["rename"]).machine, "counter": Counter}):
        pass
    assert cents(project.orders()) == [900]


def test_state_aside_on_which_the_code_raises_blocks_no_start(project, caplog):
    project.seed()
    project.orders(*EDITS["rename"])
    assert project.orders(*MIGRATION, "*= 2", "//= 0") == []
    assert "ZeroDivisionError" in caplog.text
    assert cents(project.orders(*MIGRATION)) == [1800]


def test_migration_from_previous_classes_keeps_a_renamed_field(project):
    project.seed()
    old = project.load()
    new = project.load(*EDITS["rename"])

    def convert(shop, _at):
        return new.Shop(inventory=dict(shop.stock))

    def machine():
        return typed.Machine(
            new.Shop, new.Restock, version=2, previous=old.machine(), migrate=convert
        )

    with project.open({"shop": machine}) as node:
        assert typed.BlockingClient(node.client, "shop").submit(new.Restock("lamp", 1)) == 9


@pytest.mark.filterwarnings("ignore:.*is random:RuntimeWarning")
@pytest.mark.parametrize(
    ("pairs", "text"),
    [
        ((*MIGRATION, "*= 2", "//= 0"), "ZeroDivisionError"),
        (("import UUID", "import UUID, uuid4", "at.uuid()", "uuid4()"), "not deterministic"),
        ((*EDITS["rename"], "import UUID", "import UUID, uuid4", "at.uuid()", "uuid4()"), "uuid4"),
    ],
)
def test_code_with_a_bug_is_refused_and_its_fix_finds_the_state(project, pairs, text):
    project.seed()
    before = project.files()
    with pytest.raises(paxos.ConfigurationInvalid, match=text):
        project.orders(*pairs)
    assert project.files() == before
    assert cents(project.orders()) == [900]


def test_removed_machine_returns_with_its_state(project, caplog):
    project.seed()
    code = project.load()
    caplog.clear()
    for stock in (1, 2):
        with project.open({"store": code.machine}) as node:
            store = typed.BlockingClient(node.client, "store")
            assert store.submit(code.Restock("lamp", 1)) == stock
    assert caplog.text.count("state machine removed") == 1
    assert cents(project.orders(*EDITS["record field"])) == [900]


RESIZED = []


@task
def resize(width: int) -> None:
    RESIZED.append(width)


def test_built_in_machines_can_be_added_and_keep_keys_tasks_and_locks(project):
    project.seed()
    with project.run(builtins=True) as (_, _, node):
        node.client.config.put("fps", 25)
        node.client.tasks.submit(resize, 640)
        with node.client.lock("door") as lock:
            token = lock.token
    with project.run(*EDITS["price"], builtins=True) as (code, shop, node):
        assert node.client.config.get("fps").value == 25
        with node.client.tasks.worker(resize):
            wait_until(lambda: RESIZED == [640])
        with node.client.lock("door") as lock:
            assert lock.token > token
        assert cents(shop.read(code.Orders())) == [900]


def test_client_of_another_process_continues_after_a_reload(project):
    with project.run() as (code, _, _):
        client = paxos.blocking.open_client(project.url)
        shop = typed.BlockingClient(client, "shop")
        shop.submit(code.Restock("lamp", 1))
    with client, project.run(*EDITS["price"]):
        assert shop.submit(code.Buy("ann", "lamp")).cents == 1200


def test_backup_during_writes_does_not_disturb_the_saves(project):
    with project.run() as (code, shop, node):
        shop.submit(code.Restock("lamp", 1))
        pieces = []
        node.client.backup(pieces.append)
        shop.submit(code.Buy("ann", "lamp"))
    assert pieces
    assert cents(project.orders()) == [900]


class Counter:
    step = 1

    def __init__(self):
        self.total = 0

    def apply(self, command, at):
        self.total += self.step
        return b"%d" % self.total

    def query(self, query):
        return b"%d" % self.total

    def snapshot(self):
        return [b"%d" % self.total]

    def restore(self, chunks):
        self.total = int(b"".join(chunks))


class BySix(Counter):
    step = 6


class Migrated(Counter):
    machine_version = 2

    def migrate(self, at):
        self.total *= 100


class OtherFormat(Counter):
    def snapshot(self):
        return [b"total=%d" % self.total]

    def restore(self, chunks):
        self.total = int(b"".join(chunks).split(b"=")[1])


class Unsavable(Counter):
    def snapshot(self):
        return [b"%d" % self.total if self.total < 2 else self.total]


def count(project, machine):
    with project.open({"counter": machine}) as node:
        return int(node.client.submit("counter", b"").data)


def test_hand_written_machine_is_restored_migrated_or_moved_aside(project, caplog):
    machines = (Counter, BySix, Migrated, Migrated())
    assert [count(project, each) for each in machines] == [1, 7, 701, 702]
    assert not caplog.text
    assert count(project, type("New", (OtherFormat, Migrated), {})) == 1
    assert "restore() of 'counter' raised IndexError" in caplog.text


def test_write_that_cannot_be_saved_is_not_acknowledged(project):
    assert count(project, Unsavable) == 1
    node = project.open({"counter": Unsavable})
    with pytest.raises(paxos.OutcomeUnknown):
        node.client.submit("counter", b"")
    with pytest.raises(MachineIncompatible, match="cannot take a snapshot"):
        node.close()
    assert count(project, Counter) == 2


def test_machine_that_becomes_typed_is_moved_aside(project, caplog):
    with project.open({"shop": Counter}) as node:
        node.client.submit("shop", b"")
    assert project.orders() == []
    assert "is now a typed.Machine" in caplog.text


def test_class_cell_that_is_rerun_does_not_block_the_next_start(project):
    with project.run() as (_, shop, _):
        rerun = project.load(*EDITS["price"])
        shop.submit(rerun.Restock("lamp", 2))
        shop.submit(rerun.Buy("ann", "lamp"))
    assert cents(project.orders(*EDITS["price"])) == [900]


@pytest.mark.slow
def test_acknowledged_write_survives_sigkill_and_an_edit(project):
    program = f"""{SHOP}
import os
node = paxos.blocking.open_node(machines={{"shop": machine}}, dev=True)
shop = typed.BlockingClient(node.client, "shop")
shop.submit(Restock("lamp", 1))
shop.submit(Buy("ann", "lamp"))
os.kill(os.getpid(), 9)
"""
    environment = {**os.environ, "PAXOS_DATA": str(project.data), "PAXOS_URL": project.url}
    process = subprocess.run([sys.executable, "-c", program], env=environment, check=False)
    assert process.returncode == -signal.SIGKILL
    assert cents(project.orders(*EDITS["price"])) == [900]

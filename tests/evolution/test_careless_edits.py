"""Each edit of a typed state machine, rolled out under load, works or is refused with no loss."""

from __future__ import annotations

import inspect
import re
import shutil
import sys
from collections.abc import Awaitable, Callable
from typing import NamedTuple

import pytest
import trio

import paxos
from paxos import typed
from paxos.testing.replay import ReplayDiffers, check_replay
from tests.evolution import shop
from tests.evolution.deployments import MACHINE, STATE, VERSION_2, deploy
from tests.evolution.rollout import (
    NODES,
    ORIGINAL,
    Rollout,
    edited,
    module_of,
    under_load,
    with_state_class,
)


class Edit(NamedTuple):
    """An edit in the docstring of ``typed.Machine``. ``message`` is empty if the edit works."""

    title: str
    scenario: Callable[[Rollout, Edit], Awaitable[None]]
    replacements: dict[str, str]
    message: str = ""

    @property
    def source(self) -> str:
        return edited(self.replacements)


async def refuse(rollout: Rollout, source: str, message: str, previous: str = ORIGINAL) -> None:
    """Try the code on a follower, then on the leader. Each exits, and restarts with old code."""
    leader = await rollout.leader()
    for node in (leader % len(NODES) + 1, leader):
        output = await rollout.deploy(node, source)
        assert message in output
        assert re.search("No data was lost|nothing was changed", output), output
        assert "Traceback" not in output
        await deploy(rollout, previous, [node])


async def works(rollout: Rollout, edit: Edit) -> None:
    await deploy(rollout, edit.source)


async def is_refused(rollout: Rollout, edit: Edit) -> None:
    await refuse(rollout, edit.source, edit.message)


async def is_refused_after_a_snapshot(rollout: Rollout, edit: Edit) -> None:
    await rollout.snapshot()
    await is_refused(rollout, edit)


async def works_after_a_snapshot(rollout: Rollout, edit: Edit) -> None:
    await rollout.snapshot()
    await works(rollout, edit)


async def works_with_snapshots_of_mixed_code(rollout: Rollout, edit: Edit) -> None:
    # This session's cached result holds the error text, so the snapshots hold it too.
    async with paxos.open_client(rollout.file) as client:
        for node in NODES:
            await deploy(rollout, edit.source, [node])
            with pytest.raises(paxos.CommandFailed, match="positive"):
                await typed.Client(client, "shop").submit(shop.Restock("none", 0))
            await rollout.snapshot()
            await rollout.assert_intact()


def works_once_all_know(command: Callable[..., typed.Command]):
    """Return a scenario in which ``command`` of the new code sets the stock of "new" to 12."""

    async def scenario(rollout: Rollout, edit: Edit) -> None:
        new = command(module_of(edit.source))
        for node in NODES:
            with pytest.raises(typed.RequestNotKnown, match=r"does not know .*Nothing was applied"):
                await rollout.shop.submit(new)
            await deploy(rollout, edit.source, [node])
        await rollout.wait_for(lambda status: not status["disabled"])
        assert "new" not in await rollout.shop.read(shop.Stock())
        assert await rollout.shop.submit(new) == 12
        rollout.stock["new"] = 12

    return scenario


async def is_caught_by_the_replay_check(rollout: Rollout, edit: Edit) -> None:
    directory = rollout.file.path.parent / "copy"
    assert await rollout.processes.stop(1) == 0
    shutil.copytree(rollout.file.data_directory(1), directory)
    await deploy(rollout, ORIGINAL, [1])
    old, new = (module_of(with_state_class(s, rollout.is_large)) for s in (ORIGINAL, edit.source))
    assert check_replay(directory, {"shop": old.machine}).commands
    # Without effects, a change that no result shows is known only by a range of slots.
    is_named = rollout.is_large or edit.title == "change the logic"
    with pytest.raises(
        ReplayDiffers, match=r"Restock\(sku='old'" if is_named else "the state after"
    ):
        check_replay(directory, {"shop": new.machine})
    if not is_named:
        # A node that restarted, or missed a vote in the first election, is on probation for a
        # minute. Until then it enforces no checksum of the whole state.
        await deploy(rollout, ORIGINAL + NO_PROBATION)
    await is_refused(rollout, edit)


async def switches_at_the_last_node(rollout: Rollout, edit: Edit) -> None:
    for node in NODES:
        assert [await rollout.version(each) for each in NODES] == [1, 1, 1]
        await deploy(rollout, edit.source, [node])
    for node in NODES:
        await rollout.wait_for(lambda status: status["version"] == 2, [node])
    assert await rollout.shop.read(module_of(edit.source).Migrations()) == 1


async def stays_at_the_old_version(rollout: Rollout, edit: Edit) -> None:
    await deploy(rollout, edit.source)
    await rollout.wait_for(lambda status: status["migration_error"])
    status = ["-m", "paxos.cli", "status", "--config", str(rollout.file.path)]
    shown = await trio.run_process(
        [sys.executable, *status], capture_stdout=True, capture_stderr=True
    )
    assert f"{edit.message}: KeyError('missing')" in " ".join(shown.stderr.decode().split())
    assert b"version 1 in force" in shown.stdout
    await deploy(rollout, ORIGINAL)


async def rolls_back_before_the_switch(rollout: Rollout, edit: Edit) -> None:
    await deploy(rollout, edit.source, NODES[:-1])
    await deploy(rollout, ORIGINAL, NODES[:-1])
    assert [await rollout.version(node) for node in NODES] == [1, 1, 1]


async def cannot_roll_back_after_the_switch(rollout: Rollout, edit: Edit) -> None:
    await switches_at_the_last_node(rollout, edit)
    await refuse(rollout, ORIGINAL, edit.message, previous=edit.source)


COUNT = "    count: int = 1\n"
RETURN = "        return shop.stock[self.sku]\n"
NO_PROBATION = "from paxos.replay import recorder\nrecorder.PROBATION_S = 0.0\n"
ENQUEUE = "enqueue a task in an existing command"
TASK = """from paxos.tasks import task


@task
def reorder(sku: str) -> None: ...


"""
NO_DISCARD = {"Restock, Discard, Stock": "Restock, Stock"}
FILL = """@dataclass(frozen=True)
class Fill(typed.Command[Shop, int]):
    sku: str

    def apply(self, shop: Shop, at: Stamp) -> int:
        shop.stock[self.sku] = 12
        return 12


"""

EDITS = [
    Edit(
        "rename a command",
        is_refused,
        {"Restock": "AddStock"},
        "there is no command named 'Restock'",
    ),
    Edit(
        "rename a command, and keep its wire name",
        works,
        {"Restock": "AddStock", "Command[Shop, int]": 'Command[Shop, int], name="Restock"'},
    ),
    Edit("rename a field", is_refused, {"count": "amount"}, "Restock has no field 'count'"),
    Edit(
        "rename a field, and keep its wire name",
        works,
        {"self.sku": "self.code", "    sku: str\n": '    code: str = typed.field(name="sku")\n'},
    ),
    Edit(
        "rename a state field",
        is_refused_after_a_snapshot,
        {"shop.stock": "shop.items", "    stock:": "    items:"},
        "the field state.stock was removed or renamed",
    ),
    Edit(
        "remove a command that is in the log",
        is_refused,
        NO_DISCARD,
        "there is no command named 'Discard'",
    ),
    Edit(
        "remove a command that is unused since the last snapshot",
        works_after_a_snapshot,
        NO_DISCARD,
    ),
    Edit(
        "remove a field", is_refused, {COUNT: "", "self.count": "1"}, "Restock has no field 'count'"
    ),
    Edit(
        "change a field's type",
        is_refused,
        {COUNT: '    count: str = "1"\n'},
        "the type of Restock.count has changed from int to str",
    ),
    Edit(
        "change a default",
        is_refused,
        {COUNT: "    count: int = 2\n"},
        "the default of Restock.count has changed",
    ),
    Edit(
        "change a result type",
        is_refused,
        {"Command[Shop, int]": "Command[Shop, str]", "return shop.stock[self.sku]": 'return "ok"'},
        "the type of Restock's result has changed from int to str",
    ),
    Edit(
        "add a command",
        works_once_all_know(lambda new: new.Fill("new")),
        {MACHINE: FILL + MACHINE, "Discard, Stock)": "Discard, Fill, Stock)"},
    ),
    Edit(
        "add a field with a default",
        works_once_all_know(lambda new: new.Restock("new", 2, boxes=6)),
        {COUNT: COUNT + "    boxes: int = 1\n", "+ self.count": "+ self.count * self.boxes"},
    ),
    Edit(
        "add a state field",
        is_refused,
        {STATE: STATE + "    sold: int = 0\n"},
        "the field state.sold is new",
    ),
    Edit(
        "change the logic",
        is_caught_by_the_replay_check,
        {"+ self.count": "+ 2 * self.count"},
        "this code does not reproduce the log",
    ),
    Edit(
        "change what a command stores, but not its result",
        is_caught_by_the_replay_check,
        {RETURN: '        shop.photos[-1] = b""\n' + RETURN},
        "this code does not reproduce the log",
    ),
    Edit(
        ENQUEUE,
        is_caught_by_the_replay_check,
        {RETURN: "        reorder.enqueue(self.sku)\n" + RETURN, MACHINE: TASK + MACHINE},
        "changes the state or enqueues tasks differently",
    ),
    Edit(
        "reword an error",
        works_with_snapshots_of_mixed_code,
        {"the count must be positive": "please give a positive count"},
    ),
    Edit("declare a version with a migration", switches_at_the_last_node, VERSION_2),
    Edit(
        "declare a version whose migration raises",
        stays_at_the_old_version,
        VERSION_2 | {"shop.migrations += 1": 'shop.stock.clear(); shop.stock["missing"] += 1'},
        "its migration fails on a copy of the state",
    ),
    Edit("downgrade before the new version is in force", rolls_back_before_the_switch, VERSION_2),
    Edit(
        "downgrade after the new version is in force",
        cannot_roll_back_after_the_switch,
        VERSION_2,
        "version 2 is in force, and this code supports only up to version 1",
    ),
]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("edit", "is_large"),
    [
        pytest.param(edit, is_large, id=re.sub(r"\W+", "_", f"{edit.title} {size}"))
        for is_large, size in ((False, "small"), (True, "20 MB"))
        for edit in EDITS
        if is_large or edit.title != ENQUEUE  # a plain state has no outbox
    ],
)
def test_code_change_rolled_out_under_load_keeps_every_acknowledged_write(
    edit: Edit, is_large: bool, tmp_path
) -> None:
    async def main() -> None:
        async with under_load(tmp_path, is_large=is_large) as rollout:
            await edit.scenario(rollout, edit)

    trio.run(main)


def test_reference_lists_each_code_change_with_its_outcome() -> None:
    edits = inspect.getdoc(typed.Machine).partition("**Edits under load.**")[2].split("\n\n")[1]
    assert [" ".join(item.split()) for item in re.split(r"\n(?=- )", edits)] == [
        f"- {edit.title.capitalize()}: "
        + (f"refused with ``{edit.message}``." if edit.message else "works.")
        for edit in EDITS
    ]

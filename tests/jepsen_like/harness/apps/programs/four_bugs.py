"""An application test for each bug of ``bank``, with default settings.

``BANK_BACKEND`` names the event loop, and ``BANK_FIXED`` corrects the bugs. ``test_four_bugs`` runs
these functions in another pytest.
"""

import os

import anyio
import bank

import paxos
from jepsen_like.harness import app_test

FIXED = bool(os.environ.get("BANK_FIXED"))
bank_test = app_test(machines={"bank": bank.machine}, backend=os.environ["BANK_BACKEND"])


@bank_test
async def find_retry_without_a_key(world):
    async with bank.open_bank() as account:
        async with world.faults():
            for number in range(5):
                await bank.pay(account, 1, f"payment-{number}", FIXED)
        assert await account.read(bank.Balance()) == 5


@bank_test
async def find_check_then_act(world):
    async with bank.open_bank() as account:
        await account.submit(bank.Add(100))
        async with world.faults():
            await world.start(bank.withdraw, 70, FIXED, instances=2)
        assert await account.read(bank.Balance()) == 30


@bank_test
async def find_decision_from_a_stale_read(world):
    async with bank.open_bank() as account, bank.open_bank(near=3) as warehouse:
        await account.submit(bank.Add(100))
        await warehouse.read(bank.Balance())
        async with world.faults():
            await bank.pay(account, -100, "refund", fixed=True)
            await anyio.sleep(1)
            assert not await bank.may_ship(warehouse, FIXED)


@bank_test
async def find_lock_without_its_fencing_token(world):
    issued = []
    async with world.faults():
        await world.start(bank.issue_invoices, issued, FIXED, instances=2)
    async with paxos.open_client() as client:
        assert (await client.config.get("last")).value >= max(issued)
    assert len(set(issued)) == len(issued)

"""A service with an embedded node and a typed state machine, configured by ``PAXOS_*`` variables.

    ledger_program.py RECEIPTS

It appends entries until SIGTERM, and writes a line to ``RECEIPTS`` for each acknowledged one. It
also runs on the latest release.
"""

import signal
import sys
import uuid
from dataclasses import dataclass, field

import trio

import paxos
from paxos import typed


@dataclass
class Ledger(typed.State):
    entries: dict[int, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Append(typed.Command[Ledger, int]):
    """Its result is a position, which changes if any earlier command is lost or repeated."""

    entry: str

    def apply(self, ledger: Ledger, at: paxos.Stamp) -> int:
        position = len(ledger.entries)
        ledger.entries[position] = self.entry
        return position


@dataclass(frozen=True)
class Entries(typed.Query[Ledger, list[str]]):
    start: int = 0

    def answer(self, ledger: Ledger) -> list[str]:
        return [ledger.entries[each] for each in range(self.start, len(ledger.entries))]


def machine():
    return typed.Machine(Ledger, Append, Entries)


async def append_forever(ledger, receipts):
    while True:
        entry = uuid.uuid4().hex
        try:
            position = await ledger.submit(Append(entry))
            print(position, entry, file=receipts, flush=True)
            assert (await ledger.read(Entries(position)))[0] == entry
        except (paxos.OutcomeUnknown, paxos.RequestRefused) as error:
            print(entry, error)  # the entry may be in the ledger or not
        await trio.sleep(0.02)  # its pace: nothing waits for this


async def main(receipts):
    with trio.open_signal_receiver(signal.SIGTERM) as signals:
        async with (
            paxos.open_node(machines={"ledger": machine}) as node,
            trio.open_nursery() as nursery,
        ):
            for _ in range(2):
                nursery.start_soon(append_forever, typed.Client(node.client, "ledger"), receipts)
            await anext(signals)
            nursery.cancel_scope.cancel()


if __name__ == "__main__":
    with open(sys.argv[1], "a") as file:
        trio.run(main, file)

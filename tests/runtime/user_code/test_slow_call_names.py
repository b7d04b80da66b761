"""The name of a slow command that is sampled outside its ``apply``."""

import threading
from dataclasses import dataclass

import paxos
from paxos import typed
from paxos.runtime.user_code.running_call import name_slow_call
from statemachines.typed import machine


@dataclass
class Shop(typed.State):
    count: int = 0


@dataclass(frozen=True)
class Restock(typed.Command[Shop, None]):
    def apply(self, state, at):
        state.count += 1


def test_command_is_named_while_the_library_works_for_it(monkeypatch):
    names, parse = [], machine.parse

    def sample_and_parse(command):
        names.append(name_slow_call(threading.get_ident()))
        return parse(command)

    monkeypatch.setattr(machine, "parse", sample_and_parse)
    with paxos.blocking.open_local(machines={"m": lambda: typed.Machine(Shop, Restock)}) as client:
        typed.BlockingClient(client, "m").submit(Restock())
    assert ("Restock.apply", True) in names

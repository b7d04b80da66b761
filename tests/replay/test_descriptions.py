"""How the replay check shows commands."""

from paxos import typed
from paxos.replay.descriptions import describe_command
from statemachines.typed.requests.base import request_bytes
from statemachines.typed.requests.idempotency import make_key_wrapper
from tests.replay.shop import Restock, Shop


def test_command_with_an_idempotency_key_is_decoded():
    command = Restock("a", 1)
    data = make_key_wrapper(command, "key", 60)(request_bytes(command))
    assert describe_command(typed.Machine(Shop, Restock), data) == "Restock(sku='a', count=1)"

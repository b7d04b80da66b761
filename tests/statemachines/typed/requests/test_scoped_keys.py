"""Idempotency keys that belong to one user: ``key=(user, key)``."""

from dataclasses import dataclass
from uuid import UUID

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

import paxos
from paxos import typed
from statemachines.typed.requests.idempotency import KeyedCommand, encode_key


@dataclass
class Total:
    value: int = 0


@dataclass(frozen=True)
class Add(typed.Command[Total, int]):
    amount: int = 1

    def apply(self, state, at):
        state.value += self.amount
        return state.value


def machine():
    return typed.Machine(Total, Add)


@pytest.fixture
def total():
    with paxos.blocking.open_local({"total": machine}, replicas=1) as client:
        yield typed.BlockingClient(client, "total")


KEYS = [("ann", "a"), ("bob", "a"), "a", ("ann", "a"), ("ann", None), ("ann", None), (None, None)]
RESULTS = [1, 2, 3, 1, 4, 5, 6]


def test_same_key_of_two_users_applies_twice_and_a_missing_key_is_no_key(total):
    assert [total.submit(Add(), key=key) for key in KEYS] == RESULTS


def test_async_client_takes_the_same_keys():
    async def main():
        async with paxos.open_local({"total": machine}, replicas=1) as client:
            total = typed.Client(client, "total")
            return [await total.submit(Add(), key=key) for key in KEYS]

    assert trio.run(main) == RESULTS


def test_reused_key_is_named_as_the_user_sent_it(total):
    total.submit(Add(), key=("ann", "cart:1"))
    with pytest.raises(typed.KeyReused, match="command: cart:1;"):
        total.submit(Add(2), key=("ann", "cart:1"))


def test_encoding_never_changes():
    assert encode_key(("ann", "cart-1")) == "\0user:4ae265eb392909a5d7bcd1a031151e4c:cart-1"
    assert encode_key((7, "a")) == encode_key(("7", "a"))
    assert encode_key((UUID(int=7), "a")) == encode_key((str(UUID(int=7)), "a"))


def test_keys_that_differ_only_in_the_part_that_is_cut_off_stay_apart():
    assert encode_key(("ann", "k" * 254 + "1")) != encode_key(("ann", "k" * 254 + "2"))


@given(st.text("1:/a\0", min_size=2, max_size=12), st.text(max_size=300))
def test_every_split_of_a_text_is_another_key_which_replicas_accept(text, suffix):
    pairs = [(text[cut:] + suffix, text[:cut]) for cut in range(1, len(text))]
    pairs += [(suffix + text[:cut], text[cut:]) for cut in range(len(text))]
    encoded = set(map(encode_key, pairs))
    assert len(encoded) == len(set(pairs))
    for each in encoded:
        assert KeyedCommand.parse((each, b"", 1, b"")).key == each
        with pytest.raises(paxos.RequestInvalid, match="reserved"):
            encode_key(each)


@pytest.mark.parametrize(
    ("key", "facts"),
    [
        ("k" * 2**20, "1 to 255 .* .1,048,576 characters"),
        (("ann", "k" * 2**20), "1 to 255 .* .1,048,576 characters"),
        (b"k" * 2**20, "1 to 255"),
        (("ann", ""), "1 to 255"),
        (["ann", "a"], "1 to 255"),
        (("ann", "shop", "a"), "a pair"),
        ((None, "a"), "anonymous"),
        ((Total(), None), "str, int or UUID, not Total"),
    ],
    ids=lambda value: repr(value)[:20],
)
def test_invalid_key_is_refused_briefly(key, facts):
    with pytest.raises(paxos.RequestInvalid, match=facts) as refused:
        encode_key(key)
    assert len(str(refused.value)) < 200

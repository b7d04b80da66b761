"""From level 13, a command's random values depend on bytes that only the replicas know."""

from __future__ import annotations

import copy
from collections import Counter
from random import Random

import pytest

from paxos import codec
from paxos.core.config import FEATURE_BATCH_ENTROPY
from paxos.core.consensus.value import Value
from paxos.core.entropy import ENTROPY_ITEM_BYTES, EntropyPool, HashRandom, read_entropy
from paxos.core.messages import OpenSession, Submit
from paxos.core.serving.executor import Executor
from paxos.core.state_machine import Stamp
from tests.core.serving.versioned_machines import Notes, running

BEFORE = FEATURE_BATCH_ENTROPY - 1


def draw(at):
    return f"{at.uuid()} {at.random.random()}".encode()


class Drawing(Notes):
    def apply(self, command, at):
        self.notes.append(draw(at))
        return b""


class DrawingInBulk(Drawing):
    def apply(self, command, at):
        return super().apply(command, at)

    def apply_all(self, commands, at):
        return [self.apply(each, at.moved_to(n)) for n, each in enumerate(commands, at.position)]


class DrawingInTimer(Notes):
    def due(self):
        return None if self.notes else 0

    def pass_time(self, at):
        self.notes.append(draw(at))

    def apply(self, command, at):
        return b""


class DrawingInMigration(Notes):
    machine_version = 2

    def migrate(self, at):
        self.notes.append(draw(at))


def item(seed):
    return EntropyPool(Random(seed).randbytes).take()


def values_drawn(kind, entropy, feature=FEATURE_BATCH_ENTROPY):
    machine = kind()
    executor = Executor({"m": machine}, codec.unpack_batch, 10, 10)

    def apply(submission):
        batch = entropy + codec.wrap_submission(codec.encode(submission))
        return executor.apply(executor.applied_through + 1, Value(5, batch, None, 5), feature)

    ((_, session),) = apply(OpenSession(1)).opened
    apply(Submit(session, 1, 0, "m", (b"a", b"b")))
    return b" ".join(machine.notes).split()


def batches_of(fleet):
    replica = fleet.replicas[fleet.leader]
    slots = range(1, replica.learner.decided_through + 1)
    values = (replica.acceptor.entry_at(slot).value for slot in slots)
    return [value.commands for value in values if value.stamp is not None]


@pytest.mark.parametrize("kind", [Drawing, DrawingInBulk, DrawingInTimer])
def test_values_depend_on_the_bytes_of_the_batch(kind):
    first, second = values_drawn(kind, item(1)), values_drawn(kind, item(2))
    assert first == values_drawn(kind, item(1))
    assert len({*first, *second}) == 2 * len(first) > 0


def test_values_below_level_13_follow_from_the_position():
    expected = b" ".join(draw(Stamp(2, position, 5)) for position in (0, 1))
    assert values_drawn(Drawing, b"", BEFORE) == expected.split()


def test_leader_gives_each_batch_new_bytes_and_the_replicas_agree():
    fleet = running(Drawing, Drawing, Drawing)
    fleet.write(b"b")
    fleet.run(1.0)
    items = list(map(read_entropy, batches_of(fleet)))
    assert {len(each) for each in items} == {ENTROPY_ITEM_BYTES}
    assert len(set(items)) == len(items)
    assert len(set(fleet.notes())) == 2


def test_leader_writes_no_random_bytes_below_level_13():
    batches = batches_of(running(Drawing, Drawing, Drawing, feature=BEFORE))
    assert {read_entropy(each) for each in batches} == {b""}


def test_migration_draws_the_same_secret_values_in_its_rehearsal_and_in_a_replay():
    fleet = running(Notes, Notes, Notes)
    fleet.deploy(DrawingInMigration)
    fleet.run(1.0)
    notes, replica = fleet.notes(), fleet.replicas[fleet.leader]
    slot = replica.executor.versions.active["m"].slot
    rehearsed = replica.acceptor.entry_at(slot - 1).value
    guess = Stamp(slot, 0, rehearsed.stamp).at_version(2)._for_purpose("migration of m")
    assert notes[-1] != draw(guess.moved_to(0))
    guess._entropy = read_entropy(rehearsed.commands)
    assert notes[-1] == draw(guess)
    fleet.deploy(DrawingInMigration)  # each node replays its log, without rehearsals
    assert fleet.notes() == notes


def test_pool_never_repeats_bytes_and_fetches_them_in_bulk():
    rng, requests = Random(1), []
    pool = EntropyPool(lambda count: requests.append(count) or rng.randbytes(count))
    assert len({pool.take() for _ in range(600)}) == 600
    assert len(requests) == 3


def test_batch_of_only_random_bytes_has_no_content():
    assert not Value(1, item(1)).has_content
    assert Value(1, item(1) + b"x").has_content
    assert Value(1, b"x").has_content


def untemper(word):
    """Return the Mersenne Twister's state word for an output."""
    word ^= word >> 18
    word ^= (word << 15) & 0xEFC60000
    state = word
    for _ in range(4):
        state = word ^ ((state << 7) & 0x9D2C5680)
    return state ^ (state >> 11) ^ (state >> 22)


@pytest.mark.parametrize(("entropy", "is_predicted"), [(b"", True), (item(1), False)])
def test_numbers_of_a_command_do_not_reveal_its_next_one(entropy, is_predicted):
    at, clone = Stamp(1, 0, 0), Random()
    at._entropy = entropy
    words = [untemper(at.random.getrandbits(32)) for _ in range(624)]
    clone.setstate((3, (*words, 624), None))
    assert (clone.random() == at.random.random()) == is_predicted


def test_generator_is_uniform_within_its_ranges():
    rng = HashRandom(b"key")
    counts = Counter(rng.randrange(5) for _ in range(5000))
    assert sorted(counts) == [0, 1, 2, 3, 4]
    assert min(counts.values()) > 900
    numbers = [rng.random() for _ in range(1000)]
    assert 0 <= min(numbers) < 0.01 < 0.99 < max(numbers) < 1
    assert (rng.getrandbits(0), len(rng.randbytes(100))) == (0, 100)
    with pytest.raises(ValueError, match="negative"):
        rng.getrandbits(-1)


@pytest.mark.parametrize("is_seeded", [False, True])
def test_copy_of_a_generator_continues_alike(is_seeded):
    rng = HashRandom(b"key")
    if is_seeded:
        rng.seed(5)
    rng.gauss()
    other = copy.deepcopy(rng)
    assert (other.gauss(), other.random()) == (rng.gauss(), rng.random())


def test_generator_that_a_command_seeds_gives_the_standard_numbers():
    rng, standard = HashRandom(b"key"), Random(5)
    rng.seed(5)
    assert (rng.random(), rng.randrange(1000)) == (standard.random(), standard.randrange(1000))

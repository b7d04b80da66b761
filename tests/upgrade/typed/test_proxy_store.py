"""The containers below feature level 9 behave like ``dict`` and ``list``, and roll back exactly."""

import bisect
import copy
import dataclasses
import heapq
import json
import operator
from collections import Counter
from dataclasses import dataclass, field

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos import CommandFailed, typed
from paxos.upgrade.proxy_store import ProxyStore
from statemachines.typed.store.layout import StateLayout


@dataclass(frozen=True, order=True)
class Box:
    number: int


@dataclass
class Shelves(typed.State):
    numbers: dict[int, int] = field(default_factory=dict)
    boxes: dict[int, Box] = field(default_factory=dict)
    row: list[int] = field(default_factory=list)
    stack: list[Box] = field(default_factory=list)
    spare: list[int] = field(default_factory=list)


def drain(d, k, v):
    while len(d) > k:
        del d[next(iter(d))]


def overwrite_while_iterating(d, k, v):
    seen = []
    for key, value in d.items():
        seen.append((key, value))
        d[next(reversed(d))] = v
    return seen


DICT_STEPS = [
    *[operator.setitem] * 6,
    *[lambda d, k, v: operator.delitem(d, k)] * 3,
    lambda d, k, v: d[k],
    lambda d, k, v: d.get(k),
    lambda d, k, v: d.pop(k),
    lambda d, k, v: d.pop(k, v),
    lambda d, k, v: d.popitem(),
    lambda d, k, v: d.setdefault(k, v),
    lambda d, k, v: d.update({k: v, k + 1: v}),
    lambda d, k, v: d.clear(),
    lambda d, k, v: (k in d, len(d), bool(d), repr(d), v in d.values(), (k, v) in d.items()),
    lambda d, k, v: (list(d), list(d.values()), list(reversed(d.items())), list(reversed(d))),
    lambda d, k, v: (d | {k: v}, {k: v} | d, dict(d), d.copy(), d == {k: v}, {k: v} != d),
    lambda d, k, v: (sorted(d.keys() & {k}), isinstance(d, dict), copy.deepcopy(d), Counter(d)),
    lambda d, k, v: operator.ior(d, {k: v}) is d,
    drain,
    overwrite_while_iterating,
]
LIST_STEPS = [
    *[lambda s, k, v: s.append(v)] * 4,
    lambda s, k, v: s.insert(k - 3, v),
    lambda s, k, v: s.extend([v, v]),
    lambda s, k, v: s.extend(s[:2]),
    lambda s, k, v: s.pop(),
    lambda s, k, v: s.pop(k - 3),
    lambda s, k, v: s.remove(v),
    lambda s, k, v: s.clear(),
    lambda s, k, v: s.reverse(),
    lambda s, k, v: s.sort(reverse=k > 3),
    lambda s, k, v: s.sort(key=lambda each: each == v),
    lambda s, k, v: operator.setitem(s, k - 3, v),
    lambda s, k, v: operator.setitem(s, slice(k - 2, 2), [v] * (k % 3)),
    lambda s, k, v: operator.setitem(s, slice(None, None, -2), [v] * (k % 3)),
    lambda s, k, v: operator.delitem(s, k - 3),
    lambda s, k, v: operator.delitem(s, slice(k - 3, None, k % 3 or None)),
    lambda s, k, v: operator.iadd(s, (v,)) is s,
    lambda s, k, v: operator.imul(s, k % 3) is s,
    lambda s, k, v: (s[k - 3], s[k:], s[::-1], s.count(v), v in s, list(reversed(s))),
    lambda s, k, v: (s.index(v), s + [v], [v] + s, s * 2, s < [v], s == [v], repr(s)),  # noqa: RUF005
    lambda s, k, v: bisect.insort(s, v),
    lambda s, k, v: heapq.heappush(s, v),
    lambda s, k, v: heapq.heappop(s),
    lambda s, k, v: heapq.heapreplace(s, v),
    lambda s, k, v: heapq.heapify(s),
]


def swap(state, k, v):
    state.row, state.spare = state.spare, state.row


def assign_then_change(state, k, v):
    state.numbers = fresh = {key: value for key, value in state.numbers.items() if key != k}
    fresh[k + 1] = v


def on(name, wrap):
    return lambda step: lambda state, k, v: step(getattr(state, name), k, wrap(v))


STEPS = [
    *map(on("numbers", int), DICT_STEPS),
    *map(on("boxes", Box), DICT_STEPS),
    *map(on("row", int), LIST_STEPS),
    *map(on("stack", Box), LIST_STEPS),
    swap,
    assign_then_change,
    lambda state, k, v: json.dumps([state.numbers, state.row]),
    lambda state, k, v: json.dumps(state.boxes, default=str),
    lambda state, k, v: json.dumps(state.stack, default=lambda value: f"{value}"),
    lambda state, k, v: dataclasses.asdict(state),
]
small = st.integers(0, 7)
steps = st.lists(st.tuples(st.integers(0, len(STEPS) - 1), small, small), max_size=12)


def run(state, script, fails, seen):
    seen.clear()  # a call is repeated if it passes a container to heapq or json
    for step, k, v in script:
        try:
            seen.append(repr(STEPS[step](state, k, v)))
        except (LookupError, ValueError) as error:
            seen.append(type(error))
    if fails:
        raise CommandFailed("no")


def filled():
    numbers = [3, 1, 4, 0, 5, 2, 6]
    boxes = list(map(Box, numbers))
    return Shelves(dict(enumerate(numbers)), dict(enumerate(boxes)), numbers, boxes)


@pytest.mark.slow
@given(st.lists(st.tuples(steps, st.booleans()), max_size=6))
def test_containers_behave_like_builtins_and_roll_back_when_a_command_fails(commands):
    model = filled()
    store = ProxyStore(StateLayout(Shelves), model)
    for script, fails in commands:
        trial, expected, seen = copy.deepcopy(model), [], []
        run(trial, script, False, expected)
        if fails:
            with pytest.raises(CommandFailed, match="no"):
                store.write(run, script, fails, seen)
        else:
            store.write(run, script, fails, seen)
            model = trial
        assert seen == expected
        assert repr(store.state) == repr(model)
    assert repr(ProxyStore.restore(store.layout, store.snapshot()).state) == repr(model)


@pytest.mark.slow
@given(steps)
def test_queries_can_read_containers_but_never_mutate_the_state(script):
    store = ProxyStore(StateLayout(Shelves), filled())
    trial, expected, seen = filled(), [], []
    run(trial, script, False, expected)
    try:
        store.read(run, script, False, seen)
    except typed.StateError:
        pass
    else:
        assert seen == expected
        assert trial == filled()
    assert repr(store.state) == repr(filled())


@pytest.mark.parametrize("step", range(-4, 0))
def test_containers_work_with_json_and_dataclasses_asdict(step):
    store = ProxyStore(StateLayout(Shelves), filled())
    assert store.read(STEPS[step], 0, 0) == STEPS[step](filled(), 0, 0)


def test_heap_operation_does_not_copy_a_large_list():
    store = ProxyStore(StateLayout(Shelves), Shelves(row=[1, 2], stack=[Box(0)] * 100))

    def push(state):
        heapq.heappush(state.row, 0)
        return type(state.stack)

    assert store.write(push) is not list
    assert store.state.row == [0, 2, 1]


def test_snapshot_of_many_batches_restores_and_ignores_later_commands():
    source = Shelves(boxes={n: Box(n) for n in range(9000)}, row=list(range(20_000)))
    store = ProxyStore(StateLayout(Shelves), source)
    chunks = store.snapshot()
    store.write(lambda state: (state.boxes.pop(5), state.row.append(1)))
    restored = ProxyStore.restore(store.layout, chunks)
    assert restored.state == source
    assert list(restored.snapshot()) == list(ProxyStore(store.layout, source).snapshot())

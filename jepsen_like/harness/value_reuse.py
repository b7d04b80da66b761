"""Reuse of earlier arguments and results in the later requests of a typed state machine.

An ID from ``at.uuid()`` depends on the slot and the time, so no strategy can generate it. A step
therefore holds a request with placeholder values, and a seed. When the step runs, the seed selects
the fields to replace, and their values from the initial data and the requests that have succeeded.

Each choice takes the candidate with the lowest hash (rendezvous hashing), not an index. Removing an
unrelated step then changes no choice, which lets a failing scenario shrink.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from enum import Enum, IntEnum
from functools import cache
from hashlib import blake2b
from itertools import chain, islice
from typing import Any, Literal, NamedTuple, NewType, get_args, get_origin

from jepsen_like.harness.initial_data import has_initial_data
from jepsen_like.harness.machine_calls import Factory, call
from jepsen_like.harness.scenario import Ask, Read, Scenario, Step, Watch
from paxos.testing.state_machine_suite import stamp_for, stamps
from paxos.testing.typed_requests import decode_result, encode_request
from statemachines import typed
from statemachines.typed.indexes.index import find_indexes
from statemachines.typed.interface import request_classes
from statemachines.typed.requests.base import decode_request
from statemachines.typed.values.names import DeclaredField, declared_fields, is_record

VALUES_PER_REQUEST_MAX = 64
"""The number of values that are kept of one request and its result."""
INITIAL_ITEMS_MAX = 20
"""The number of items of each field of the initial state whose values are kept."""
TEXT_LENGTH_MAX = 1024
"""Longer text is no ID. A command that concatenates its results would grow them exponentially."""
QUANTITY_MAX = 10_000
"""A larger integer, such as a timestamp, is not used as a count, over which a command may loop."""

_QUANTITY_WORDS = frozenset(("n", "num", "count", "time", "size", "length", "limit", "quantity"))
_COLLECTIONS = (list, tuple, deque, set, frozenset)

Words = frozenset[str]


class _Match(IntEnum):
    """How well the name of a known value fits a field, such as ``user_id``."""

    TYPE_ONLY = 0  # ``Item.count``
    PARTIAL = 1  # ``Comment.id``, or a result that is not in a record
    FULL = 2  # ``User.id``, or ``Publish.user_id``


class _KnownValue(NamedTuple):
    """A value with the words of its field, and of the record or request that returned it."""

    request_key: str
    path: str
    value: object
    words: Words
    owner_words: Words

    def match(self, field_words: Words) -> _Match:
        if field_words <= (self.words or {"id"}) | self.owner_words:
            return _Match.FULL
        return _Match.PARTIAL if not self.words or field_words & self.words else _Match.TYPE_ONLY


class ValuePool:
    """The initial data, and the arguments and results of the requests that have succeeded in a run.

    Args:
        machines: New instances of each release, the newest first. Only typed ones are used. The
            last one has the initial data.
    """

    def __init__(self, machines: Iterable[object]) -> None:
        typed_machines = [each for each in machines if isinstance(each, typed.Machine)]
        self._releases = list(map(request_classes, typed_machines))
        self._values: defaultdict[type, list[_KnownValue]] = defaultdict(list)
        self._request_counts: Counter[str] = Counter()
        if typed_machines and has_initial_data(typed_machines[-1]):
            for key, found in _iter_items(typed_machines[-1].state):
                self._add(key, found)

    def record(self, data: bytes, seed: int, result: bytes) -> None:
        """Add the values of a request that has succeeded. ``seed`` is that of its step."""
        request = self._decode(data)
        if request is None:
            return
        name = f"{type(request).__name__} {seed}"
        self._request_counts[name] += 1
        key = f"{name} {self._request_counts[name]}"
        found = [each for each in _iter_values(request) if each.value is not request]
        with suppress(Exception):  # another release may have returned it
            owner_words = _split_words(type(request).__name__)
            found += _iter_values(decode_result(request, result), "result", owner_words=owner_words)
        self._add(key, found)

    def _add(self, key: str, found: Iterable[_KnownValue]) -> None:
        for each in islice(found, VALUES_PER_REQUEST_MAX):
            if not isinstance(each.value, str | bytes) or len(each.value) <= TEXT_LENGTH_MAX:
                self._values[type(each.value)].append(each._replace(request_key=key))

    def fill(self, data: bytes, seed: int) -> bytes:
        """Return a request with some of its values replaced. The seed 0 replaces none."""
        # One request in three keeps its generated values, to create new items and hit edge cases.
        request = self._decode(data) if seed and _hash_fraction(seed) < 2 / 3 else None
        if request is None:
            return data
        try:
            return encode_request(_replace_fields(request, "", self._make_chooser(request, seed)))
        except Exception:  # noqa: BLE001 - ``__post_init__`` rejects it, so no client can send it
            return data

    def _decode(self, data: bytes) -> Any:
        """Decode a request with the release that encodes it that way, or return None."""
        for classes in self._releases:
            with suppress(Exception):
                if encode_request(request := decode_request(data, classes)) == data:
                    return request
        return None

    def _candidates(self, value: object, words: Words) -> list[_KnownValue]:
        candidates = self._values.get(type(value), [])
        if type(value) is int and words & _QUANTITY_WORDS:
            return [each for each in candidates if abs(each.value) <= QUANTITY_MAX]  # type: ignore[arg-type]
        return candidates

    def _choose_related_request(self, request: object, seed: int) -> str:
        """Return the key of an earlier request, preferably one that has many of the same fields.

        Values from one request belong together: a comment, its article and its author.
        """
        scores: Counter[str] = Counter()
        for field in _iter_values(request):
            best: dict[str, int] = {}
            for each in self._candidates(field.value, field.words):
                best[each.request_key] = max(best.get(each.request_key, 0), each.match(field.words))
            scores.update(best)
        return min(scores, key=lambda key: _hash_fraction(seed, key) / 4 ** scores[key], default="")

    def _make_chooser(self, request: object, seed: int) -> _Chooser:
        related_key = self._choose_related_request(request, seed)
        used: set[tuple[str, str]] = set()  # so that a transfer usually has two different accounts

        def choose(value: object, path: str, words: Words) -> object:
            candidates = self._candidates(value, words)
            best = max((each.match(words) for each in candidates), default=None)
            roll = _hash_fraction(seed, path)
            if best is None or roll < (1 / 8 if best else 1 / 2):
                return value
            if roll < 7 / 8:  # otherwise any value will do, because names can mislead
                candidates = [each for each in candidates if each.match(words) == best]
                candidates = [each for each in candidates if each[:2] not in used] or candidates
                candidates = [c for c in candidates if c.request_key == related_key] or candidates
            chosen = min(candidates, key=lambda each: _hash_fraction(seed, path, *each[:2]))
            used.add(chosen[:2])
            return chosen.value

        return choose


def fill_standalone(scenario: Scenario, factory: Factory) -> Scenario:
    """Return a scenario with the values that its requests get on a machine without a cluster."""
    if not scenario.reuses_values:
        return scenario
    machine, at = factory(), stamps()
    pool = ValuePool([machine])
    steps: list[Step] = []
    for step in scenario.steps:
        if isinstance(step, Ask):
            data = pool.fill(step.command, step.reuse_seed)
            answer = call(machine.apply, data, stamp_for(machine, next(at)))
            steps.append(replace(step, command=data, reuse_seed=0))
        elif isinstance(step, Read | Watch):
            data = pool.fill(step.query, step.reuse_seed)
            answer = call(machine.query, data) if isinstance(step, Read) else None
            steps.append(replace(step, query=data, reuse_seed=0))
        else:
            steps.append(step)
            continue
        if answer is not None and not answer.failed:
            pool.record(data, step.reuse_seed, answer.data)
    return replace(scenario, steps=tuple(steps))


def _hash_fraction(*parts: object) -> float:
    """Return a number from 0 to 1 that depends only on ``parts``."""
    return int.from_bytes(blake2b(repr(parts).encode(), digest_size=6).digest()) / 2**48


# --- the values in a request or result ------------------------------------------------------------

_Chooser = Callable[[object, str, Words], object]
"""Returns the replacement for a value, given its path and the words of its field."""


def _iter_values(
    value: Any, path: str = "", words: Words = frozenset(), owner_words: Words = frozenset()
) -> Iterator[_KnownValue]:
    """Yield the scalars and records in a value, at any depth."""
    if is_record(type(value)):
        yield _KnownValue("", path, value, words, owner_words)
        # The name of a command says little about its arguments: ``OpenTicket.title`` is no ticket.
        owner_words = _split_words(type(value).__name__) if path else frozenset()
        for name, field_words in _reusable_fields(value.__class__).items():
            yield from _iter_values(
                getattr(value, name), f"{path}.{name}", field_words, owner_words
            )
    elif isinstance(value, (Mapping, *_COLLECTIONS)):
        for index, item in enumerate(_items(value)):
            yield from _iter_values(item, f"{path}[{index}]", words, owner_words)
    elif not isinstance(value, bool | Enum | None):  # the strategies cover every alternative
        yield _KnownValue("", path, value, words, owner_words)


def _iter_items(state: Any) -> Iterator[tuple[str, Iterable[_KnownValue]]]:
    """Yield a name and the values of each item of a state, which belong together."""
    for field, words in _reusable_fields(state.__class__).items():
        value = getattr(state, field)
        if isinstance(value, Mapping):
            specs = [each for each in find_indexes(state.__class__) if each.field == field]
            attributes = {each.path: each for spec in specs for each in spec.attributes}
            for index, (key, item) in enumerate(islice(value.items(), INITIAL_ITEMS_MAX)):
                # A request names a record by its key or an indexed value, whatever it calls that.
                # So those count as results do, and the key of ``users`` fits ``user_id`` fully.
                keys = [
                    *_iter_values(key, "key", owner_words=words),
                    *_iter_values([each.read(item) for each in attributes.values()], "indexed"),
                ]
                yield f"{field}[{index}]", chain(keys, _iter_values(item, "value", words))
        else:
            items = _items(value) if isinstance(value, _COLLECTIONS) else [value]
            for index, item in enumerate(islice(items, INITIAL_ITEMS_MAX)):
                yield f"{field}[{index}]", _iter_values(item, "value", words)


def _replace_values(value: Any, path: str, words: Words, choose: _Chooser) -> Any:
    if is_record(type(value)):
        chosen = choose(value, path, words)
        return _replace_fields(value, path, choose) if chosen is value else chosen
    if not isinstance(value, (Mapping, *_COLLECTIONS)):
        return choose(value, path, words)
    items = [
        _replace_values(item, f"{path}[{index}]", words, choose)
        for index, item in enumerate(_items(value))
    ]
    if isinstance(value, defaultdict):
        return defaultdict(value.default_factory, items)
    collection_type: Any = type(value)
    return collection_type(dict(items) if isinstance(value, Mapping) else items)


def _replace_fields(record: Any, path: str, choose: _Chooser) -> Any:
    fields = {
        each.name: getattr(record, each.name) for each in _fields(record.__class__) if each.init
    }
    for name, words in _reusable_fields(record.__class__).items():
        if name in fields:
            fields[name] = _replace_values(fields[name], f"{path}.{name}", words, choose)
    return type(record)(**fields)


def _items(collection: Any) -> Iterable[object]:
    if isinstance(collection, Mapping):
        return collection.items()
    return sorted(collection, key=repr) if isinstance(collection, set | frozenset) else collection


@cache
def _fields(record: type) -> list[DeclaredField]:
    return declared_fields(record)


@cache
def _reusable_fields(record: type) -> dict[str, Words]:
    """Return the words of each field, except those that accept only literal values."""
    words = {}
    for field in _fields(record):
        parts = list(_iter_annotations(field.annotation))
        if not any(get_origin(each) is Literal for each in parts):
            new_types = [each.__name__ for each in parts if isinstance(each, NewType)]
            words[field.name] = _split_words(" ".join(new_types) or field.name)
    return words


def _iter_annotations(annotation: Any) -> Iterator[Any]:
    yield annotation
    for each in get_args(annotation):
        yield from _iter_annotations(each)


def _split_words(name: str) -> Words:
    """Return the words of a name in the singular: ``{"user", "id"}`` for ``userIds``."""
    words = re.findall(r"[A-Z]+(?![a-z])|[A-Z]?[^\WA-Z_]+", name)
    return frozenset(word.lower().removesuffix("s") or word for word in words)

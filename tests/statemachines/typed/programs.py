"""Random programs that run on an ordinary dataclass, a running replica and a restored one.

``python -m tests.statemachines.typed.programs FIRST_SEED PROGRAMS`` prints a line of JSON. Its
digest covers every result and snapshot, so it must not depend on ``PYTHONHASHSEED``.
"""

import bisect
import collections
import contextlib
import copy
import dataclasses
import functools
import hashlib
import heapq
import itertools
import json
import operator
import random
import re
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field

import msgpack
import pydantic
import yaml

from paxos import CommandFailed, Stamp, typed
from paxos.typed import SortedMap
from statemachines.common import key_index
from tests.golden.any_release import find

from_bytes = find("statemachines.typed.codec.serialization:from_bytes", "paxos.typed:from_bytes")

PROGRAMS_PER_STATE = 25


@dataclass(frozen=True, order=True)
class Bid:
    cents: int
    who: str = "ann"


@dataclass
class Seat:
    number: int = 0
    tags: list[str] = field(default_factory=list)


class Patch(pydantic.BaseModel):
    number: int = 0
    notes: list[int] = []


@dataclass
class Show:
    seats: list[Seat] = field(default_factory=list)
    prices: dict[str, int] = field(default_factory=dict)
    best: Seat | None = None


@dataclass
class Theater(typed.State):
    numbers: list[int] = field(default_factory=list)
    spare: list[int] = field(default_factory=lambda: [2, 1])
    bids: list[Bid] = field(default_factory=list)
    seats: list[Seat] = field(default_factory=list)
    money: dict[str, int] = field(default_factory=dict)
    debts: dict[str, int] = field(default_factory=lambda: {"k1": 1})
    offers: dict[str, Bid] = field(default_factory=dict)
    shows: dict[str, Show] = field(default_factory=dict)
    patches: dict[str, Patch] = field(default_factory=dict)
    groups: defaultdict[str, list[int]] = field(default_factory=lambda: defaultdict(list))
    scores: dict[str, int] = field(default_factory=lambda: defaultdict(functools.partial(int, 7)))
    timers: SortedMap[str, Seat] = field(default_factory=SortedMap)
    recent: deque[int] = field(default_factory=lambda: deque(maxlen=3))
    counts: Counter[str] = field(default_factory=Counter)
    votes: Counter[str] = field(default_factory=lambda: Counter(k2=2, k0=0))
    stage: Show = field(default_factory=Show)
    total: int = 0


# <X> is replaced with a random expression for X. A list, dictionary or record type T also has
# ``new T`` for a new value, and a local variable that aliases it.
EXPRESSIONS = {
    "int": [
        "0",
        "1",
        "2",
        "3",
        "300",
        "-1",
        "s.total",
        "len(<ints>)",
        "len(<map>)",
        "<seat>.number",
    ],
    "key": ["'k0'", "'k1'", "'k2'", "'k3'", "f'k{<int>}'", "next(iter(<map>), 'k4')"],
    "ints": ["s.numbers", "s.spare", "s.groups[<key>]", "ints", "<patch>.notes", "<new ints>"],
    "new ints": ["[<int>, <int>]", "[]", "<ints>[:2]", "sorted(<ints>)[-3:]"],
    "bid": ["Bid(<int>)", "s.bids[<int>]", "s.offers[<key>]", "max(s.bids, default=Bid(0))"],
    "seat": ["<seats>[<int>]", "s.timers[<key>]", "seat", "<new seat>", "<new seat>"],
    "new seat": ["Seat(<int>)", "Seat(<int>, ['a'])", "copy.deepcopy(<seat>)"],
    "seats": ["s.seats", "<show>.seats"],
    "show": ["s.shows[<key>]", "s.shows.setdefault(<key>, Show())", "s.stage", "show"],
    "new show": ["Show()", "Show([<new seat>], {<key>: <int>})", "copy.deepcopy(<show>)"],
    "patch": ["s.patches.setdefault(<key>, Patch())", "s.patches.get(<key>, Patch(number=0))"],
    "cash": ["s.money", "s.money", "s.debts", "s.scores", "<show>.prices", "cash"],
    "dict": ["s.money", "s.debts", "s.scores", "s.offers", "s.shows", "s.groups", "s.patches"],
    "counter": ["s.counts", "s.votes"],
    "tally": ["Counter([<key>, <key>])", "Counter({<key>: <int>, <key>: <int>})", "<counter>"],
    "map": ["<dict>", "<dict>", "<cash>", "s.timers", "<counter>"],
    "list": ["<ints>", "s.bids", "<seats>"],
}
STATEMENTS = [
    *["<cash>[<key>] = <int>", "s.offers[<key>] = <bid>", "s.shows[<key>] = <new show>"] * 3,
    *["<ints>.append(<int>)", "s.bids.append(<bid>)", "<seats>.append(<new seat>)"] * 3,
    *["s.timers[<key>] = <new seat>", "<seat>.number += 1", "<seat>.tags.append(<key>)"] * 3,
    *["ints = <ints>", "seat = <seat>", "show = <show>", "cash = <cash>"],
    # dictionaries
    "del <map>[<key>]",
    "<cash>[<key>] += <int>",
    "out.append(<map>.pop(<key>, None))",
    "out.append(<map>.popitem())",
    "out.append(<map>.get(<key>))",
    "out.append(<cash>.setdefault(<key>, <int>))",
    "<map>.clear()",
    "<cash>.update(<cash>)",
    "<cash>.update((k, len(s.money)) for k in (<key>, <key>))",
    "<cash>.update([(<key>, 1), (1, 2, 3)], k9=2)",
    "s.money |= {<key>: <int>}",
    "s.money = {k: v for k, v in <cash>.items() if v != <int>}",
    "s.money, s.debts = s.debts, s.money",
    "s.debts = s.money; s.money = {}",
    "s.stage.prices = s.money; s.money = {}",
    "s.shows = {k: v for k, v in s.shows.items() if k != <key>}",
    "s.shows[<key>] = s.shows.pop(<key>)",
    "s.timers = SortedMap(s.timers.scan(<key>))",
    "out.append((<key> in <map>, list(<map>), list(reversed(<dict>.items()))))",
    "out.append((len(<map>.values()), <int> in <cash>.values()))",
    "out.append((<dict>.keys(), <dict>.values(), <dict>.items(), <map>.copy(), str(<map>)))",
    "out.append((dict(<map>), {**<map>}, <dict> | {}, {} | <dict>, OrderedDict(<dict>)))",
    "out.append((<dict> | <dict>, <dict> != <dict>))",
    "out.append((<map> == <map>, <map> != dict(<map>), {} == <map>, bool(<map>)))",
    "out.append((sorted(<dict>.keys() & <dict>.keys()), (<key>, <int>) in <cash>.items()))",
    "out.append((isinstance(<map>, dict), type(<dict>)(), copy.copy(<map>), copy.deepcopy(<map>)))",
    "out.append((s.timers.first(), s.timers.last(), [*s.timers.scan(<key>, <key>, reverse=True)]))",
    "<map>.pop(<key>, None); <map>.pop(<key>, None); raise CommandFailed('no')",
    "s.shows.pop(next(iter(s.shows))); raise CommandFailed('no')",
    "key = <key>; s.money[key] = s.money.pop(key); raise CommandFailed('no')",
    # counters
    *["<counter>[<key>] += <int>"] * 3,
    "<counter>.update([<key>, <key>])",
    "<counter>.update(<tally>, k1=<int>)",
    "<counter>.update(<cash>)",
    "<counter>.update(f'k{len(s.counts)}' for _ in 'ab')",
    "<counter>.subtract([<key>, <key>], k3=1)",
    "<counter>.subtract(<tally>)",
    *[f"<counter> {sign}= <tally>" for sign in "+-|&"],
    "s.counts = <tally> + <tally>",
    "s.counts, s.votes = s.votes, s.counts",
    "out.append((<counter>[<key>], <counter>.setdefault(<key>, <int>), <counter>.total()))",
    "out.append((<counter>.most_common(), <counter>.most_common(<int>)))",
    "out.append(list(itertools.islice(<counter>.elements(), 5)))",
    "out.append((<tally> + <tally>, <tally> - <tally>, <tally> | <tally>, <tally> & <tally>))",
    "out.append((+<counter>, -<counter>, <counter> | {'k0': 1}, {'k0': 1} | <counter>))",
    # For any subclass of ``Counter`` on the right, Python evaluates ``a <= b`` as ``b >= a``. That
    # can meet a misplaced string at another point, so ``total`` raises its TypeError first.
    (
        "out.append((<tally> == <tally>, <tally> != <tally>)); s.counts.total(), s.votes.total();"
        " out.append((<tally> <= <tally>, <tally> > <tally>))"
    ),
    "out.append((Counter(<counter>), isinstance(<counter>, Counter), type(<counter>)('aab')))",
    "out.append((list(reversed(<counter>.items())), <counter>.keys(), <counter>.values()))",
    "out.append(<counter>.fromkeys('ab'))",
    # lists
    "out.append(<list>.pop(<int>))",
    "del <list>[<int>:<int>]",
    "<list>.reverse()",
    "<list>.clear()",
    "<ints>.insert(<int>, <int>)",
    "<ints>.extend(len(s.numbers) for _ in 'ab')",
    "<ints>[<int>] = <int>",
    "ints += <ints>[:3]",
    "s.numbers = <new ints>",
    "s.numbers, s.spare = s.spare, s.numbers",
    "s.groups[<key>] = <new ints>",
    "s.bids.sort(reverse=<int> > 1)",
    "s.bids += s.bids[:1]",
    "<seats>.sort(key=operator.attrgetter('number'))",
    "bid = <bid>; s.bids = [each for each in s.bids if each is not bid]",
    "seat = <seat>; out.append([each is seat for each in <seats>])",
    "s.stage.best = <seats>.pop()",
    "s.stage = <new show>",
    "s.recent.append(<int>)",
    "out.append(s.recent.popleft())",
    "s.recent = deque(<ints>, <int>)",
    "s.total += 1",
    "<patch>.number = <int>",
    # libraries
    "heapq.heappush(<ints>, <int>)",
    "heapq.heappush(s.bids, <bid>)",
    "out.append(heapq.heappop(s.bids))",
    "heapq.heapify(<ints>)",
    "bisect.insort(<ints>, <int>)",
    "at.random.shuffle(<list>)",
    "out.append(json.dumps([<cash>, <ints>], default=list))",
    "out.append(json.dumps(s.shows, default=dataclasses.asdict, sort_keys=True))",
    "out.append(json.dumps(<map>, default=str, indent=<int>))",
    "out.append((yaml.safe_dump([s.money, s.debts]), type(<dict>) in (dict, list)))",
    "out.append(msgpack.packb([<cash>, s.groups, <ints>]))",
    "out.append(SHOWS.validate_python(dict(s.shows), strict=True))",
    "out.append(SHOWS.validate_python(s.shows))",
    "out.append(MONEY.dump_json(MONEY.validate_python(s.money, strict=True)))",
    "out.append(<patch>.model_dump(exclude_unset=True))",
    "out.append((dataclasses.asdict(<show>), dataclasses.replace(s, total=5) == s, list(vars(s))))",
    "out.append((copy.copy(s), copy.deepcopy(s) == s, functools.reduce(max, <cash>.values(), 0)))",
    "out.append((Counter(<cash>).most_common(2), dict(collections.ChainMap(<dict>, <dict>))))",
    # failures
    "raise CommandFailed('no')",
    "if <int> > 1: raise CommandFailed('no')",
]
MISTAKES = [
    "s.spare = <ints>",
    "s.groups[<key>] = <ints>",
    "<seats>.append(<seat>)",
    "s.stage.best = <seat>",
    "s.shows[<key>] = <show>",
    "s.debts = s.money",
    "<ints>.append('text')",
    "<seat>.tags.append(1)",
    "<seat>.nubmer = 1",
    "s.money = Counter(s.money)",
    "s.votes = s.counts",
    "<counter>[<key>] = 'text'",
]
BLOCKS = [
    "try:\n{}\nexcept Exception as error:\n    out.append(type(error).__name__)",
    "try:\n{}\nexcept (LookupError, TypeError):\n    s.total += 100",
    "try:\n{}\nfinally:\n    s.total += 1",
    "with contextlib.suppress(Exception):\n{}",
    "for key in list(<map>)[:3]:\n{}",
    "for key in itertools.islice(<dict>, 4):\n{}",
    "for key, value in itertools.islice(<dict>.items(), 4):\n{}\n    out.append(value)",
    "for value in itertools.islice(reversed(<dict>.values()), 4):\n{}",
    "for key, seat in itertools.islice(s.timers.scan(), 4):\n{}",
    "for seat in itertools.islice(<seats>, 4):\n{}",
    "steps = (x for x in <ints>)\nif True:\n{}\nout.append(next(steps, None))",
    "steps = iter(<dict>.values())\nif True:\n{}\nout.append(next(steps, None))",
]
SHOWS, MONEY = pydantic.TypeAdapter(dict[str, Show]), pydantic.TypeAdapter(dict[str, int])
NAMES = {
    each.__name__: each
    for each in (
        *(bisect, collections, contextlib, copy, dataclasses, functools, heapq, itertools, json),
        *(msgpack, operator, yaml, Bid, Seat, Show, Patch, SortedMap, CommandFailed),
        *(Counter, OrderedDict, deque),
    )
} | {"SHOWS": SHOWS, "MONEY": MONEY}


@dataclass(frozen=True)
class Grammar:
    expressions: dict[str, list[str]]
    statements: list[str]
    mistakes: list[str]
    blocks: list[str]
    """The first two catch exceptions."""

    def expand(self, rng, text, depth=0):
        def choose(match):
            choices = self.expressions[match[1]]
            return self.expand(rng, rng.choice(choices) if depth < 4 else choices[0], depth + 1)

        return re.sub(r"<([a-z ]+)>", choose, text) if "<" in text else text

    def generate(self, rng, depth=0):
        lines = []
        for _ in range(rng.randint(1, 3 if depth else 5)):
            if not depth and rng.random() < 0.4:  # otherwise most programs fail at a missing key
                body = re.sub(r"(?m)^", "    ", self.generate(rng, 1))
                lines.append(rng.choice(self.blocks[:2]).replace("{}", body))
            elif depth < 2 and rng.random() < 0.3:
                body = re.sub(r"(?m)^", "    ", self.generate(rng, depth + 1))
                lines.append(self.expand(rng, rng.choice(self.blocks)).replace("\n{}", f"\n{body}"))
            else:
                choices = self.mistakes if rng.random() < 0.03 else self.statements
                lines.append(self.expand(rng, rng.choice(choices)))
        return "\n".join(lines)


GRAMMAR = Grammar(EXPRESSIONS, STATEMENTS, MISTAKES, BLOCKS)
compiled = functools.lru_cache(1)(functools.partial(compile, filename="program", mode="exec"))


@dataclass(frozen=True)
class Run(typed.Command[Theater, str]):
    source: str

    def apply(self, state, at):
        variables = {"ints": [], "seat": Seat(), "show": Show(), "cash": {}, "out": []}
        exec(compiled(self.source), NAMES | variables | {"s": state, "at": at})
        return repr(variables["out"])


def describe(state):
    return repr(state), [sorted(each.model_fields_set) for each in state.patches.values()]


def is_storable(state):
    """Whether a restart could bring back an ordinary state. It knows what ``MISTAKES`` can do."""
    seen, pending = {}, list(vars(state).values())
    for value in pending:
        if isinstance(value, int | str | Bid | None):
            continue
        if id(value) in seen or hasattr(value, "nubmer"):
            return False
        seen[id(value)] = value
        is_record = isinstance(value, Seat | Show | Patch)
        items = vars(value) if is_record else value
        pending += items.values() if hasattr(items, "values") else items
        if isinstance(value, Seat) and 1 in value.tags:
            return False
    has_only_dicts = sum(type(each) is Counter for each in pending) == 2  # the two counter fields
    # A counter can add the misplaced string to itself, which gives "texttext".
    return has_only_dicts and not any("text" in each for each in pending if isinstance(each, str))


def copy_state(state):
    """Copy an ordinary state. An immutable value that is in two places becomes two equal ones."""
    state = copy.deepcopy(state)
    state.bids = [copy.copy(each) for each in state.bids]
    state.offers = {key: copy.copy(each) for key, each in state.offers.items()}
    return state


def outcome(function, *arguments):
    try:
        return function(*arguments)
    except Exception as error:  # noqa: BLE001 - the exception is the outcome
        return error


def check_state(seed, counts, digest):
    """Run a series of programs on one state, and raise AssertionError at the first difference."""
    rng, model, running = random.Random(seed), Theater(), new_machine()
    restored = new_machine()
    for slot in range(1, PROGRAMS_PER_STATE + 1):
        command = Run(GRAMMAR.generate(rng))
        context = f"seed {seed}, program {slot}:\n{command.source}\non {model}"
        restored.restore(list(running.snapshot()))
        trial, data = copy_state(model), typed.request_bytes(command)
        expected = outcome(command.apply, trial, Stamp(slot, 0, 0))
        result, other = (
            outcome(each.apply, data, Stamp(slot, 0, 0)) for each in (running, restored)
        )
        assert repr(result) == repr(other), context
        if isinstance(result, typed.StateError):
            is_justified = "changed during a loop" in str(result) or not is_storable(trial)
            assert is_justified, f"{result!r} for {context}"
            counts["refused"] += 1
        elif isinstance(result, Exception):
            assert type(result) is type(expected), f"{result!r}, not {expected!r}, for {context}"
            counts["raised"] += 1
        else:
            assert from_bytes(result) == expected, f"{result}, not {expected!r}, for {context}"
            assert is_storable(trial), context
            model = trial
            counts["applied"] += 1
        snapshot = list(running.snapshot())
        assert snapshot == list(restored.snapshot()), context
        assert describe(running.state) == describe(model), f"{running.state} after {context}"
        digest.update(repr((result, snapshot)).encode())


@functools.cache
def _initial_machine():
    return typed.Machine(Theater, Run)


def new_machine():
    return _initial_machine()._fork()


def main(check_state, first_seed, programs):
    # Imported here, because the upgrade tests import this module with an earlier release.
    from statemachines.typed.store import long_reads, table

    # With these limits, a few items take the paths of a large state.
    table.SHORT_READ_VALUES_MAX, long_reads._KEPT_VALUES_MIN = 2, 2
    key_index._BLOCK_KEYS_MAX = 4
    counts, digest = Counter(), hashlib.sha256()
    for seed in range(first_seed, first_seed + programs // PROGRAMS_PER_STATE):
        check_state(seed, counts, digest)
    print(json.dumps({**counts, "digest": digest.hexdigest()}))


if __name__ == "__main__":
    main(check_state, *map(int, sys.argv[1:]))

"""Random programs that use indexes, on plain instances and on replicas with and without them.

``python -m tests.statemachines.typed.index_programs FIRST_SEED PROGRAMS`` works like ``programs``.
Each seed runs 25 programs. The expected results come from ``ReferenceIndex`` on a plain instance.
"""

import copy
import functools
import itertools
import random
import re
import sys
from collections import defaultdict
from dataclasses import dataclass, field, fields
from datetime import UTC, datetime, timedelta, timezone
from zoneinfo import ZoneInfo

from paxos import CommandFailed, Stamp, typed
from paxos.typed import SortedMap
from tests.golden.any_release import find
from tests.statemachines.typed.programs import (
    BLOCKS,
    PROGRAMS_PER_STATE,
    Grammar,
    compiled,
    main,
    outcome,
)
from tests.statemachines.typed.reference_index import ReferenceIndex, rank

from_bytes = find("statemachines.typed.codec.serialization:from_bytes", "paxos.typed:from_bytes")

Number = int | float | bool | None
BERLIN = ZoneInfo("Europe/Berlin")
TIMES = [
    None,
    datetime(2026, 10, 25, 1, 30),
    datetime(1960, 1, 1),
    datetime(2026, 10, 25, 1, 30, tzinfo=UTC),
    datetime(2026, 10, 25, 2, 30, tzinfo=BERLIN, fold=1),  # the same instant, in a repeated hour
    datetime(2026, 10, 25, 2, 30, tzinfo=BERLIN),  # an hour earlier, and equal for Python
    datetime(2026, 10, 25, 2, 45, tzinfo=BERLIN),  # an earlier instant with a later wall time
    datetime(2026, 10, 24, 20, 30, 0, 1, tzinfo=timezone(timedelta(hours=-5))),
    datetime(1960, 1, 1, tzinfo=UTC),
]


@dataclass(frozen=True, order=True)
class Period:
    year: int
    month: int


@dataclass
class Reply:
    author: int | None = None
    likes: list[int] = field(default_factory=list)


@dataclass
class Note:
    title: str = "a"  # a stored record omits its default values
    score: Number = 1
    tags: list[str] = field(default_factory=lambda: ["a"])
    when: datetime | None = None
    fans: set[int] = field(default_factory=set)
    votes: dict[str, int] = field(default_factory=dict)
    codes: tuple[int, ...] = (2, 2)
    replies: list[Reply] = field(default_factory=list)
    pinned: Reply | None = None
    shelf: tuple[str, int | None] | None = None
    label: int | str | None = None


@dataclass
class Board(typed.State):
    notes: dict[str, Note] = field(default_factory=lambda: {"k3": Note(), "k1": Note()})
    drafts: dict[str, Note] = field(default_factory=dict)
    scores: dict[int, Number] = field(default_factory=dict)
    groups: defaultdict[str, list[int]] = field(default_factory=lambda: defaultdict(list))
    threads: SortedMap[tuple[str, int], Reply] = field(default_factory=SortedMap)
    names: SortedMap[str, int] = field(default_factory=SortedMap)
    ledger: dict[Period, Reply] = field(default_factory=dict)
    periods: set[Period] = field(default_factory=set)  # only for a comparison of two releases


# By name: the field, and the expression for the values of each attribute.
INDEXES = {
    "by_score": ("notes", {"score": "<number>"}),
    "by_title": ("notes", {"title": "<text>", "score": "<number>", "when": "<time>"}),
    "by_tag": ("notes", {"tags": "<text>", "when": "<time>"}),
    "by_time": ("notes", {"when": "<time>", "fans": "<int>"}),
    "by_voter": ("notes", {"votes": "<text>"}),
    "by_code": ("notes", {"codes": "<int>", "title": "<text>"}),
    "by_replier": ("notes", {"replies.author": "<author>", "pinned.author": "<author>"}),
    "by_like": ("notes", {"replies.likes": "<int>"}),
    "by_shelf": ("notes", {"shelf": "<shelf>", "label": "<label>"}),
    "by_label": ("notes", {"label": "<label>", "shelf": "<shelf>"}),
    "ledger_by_author": ("ledger", {"author": "<author>"}),
    "ledger_by_like": ("ledger", {"likes": "<int>"}),
    "drafts_by_title": ("drafts", {"title": "<text>"}),
    "ranking": ("scores", {"": "<number>"}),
    "by_member": ("groups", {"": "<int>"}),
    "threads_by_author": ("threads", {"author": "<author>"}),
}


def _reference(name, attributes):
    pairs = [position for position, each in enumerate(attributes) if each == "shelf"]
    return property(lambda state: ReferenceIndex(lambda: getattr(state, name), attributes, pairs))


def _subclass(make_index):
    members = {
        name: make_index(mapping, [each for each in attributes if each])
        for name, (mapping, attributes) in INDEXES.items()
    }
    return dataclass(type("Board", (Board,), {"__module__": __name__, **members}))


Indexed = _subclass(lambda name, attributes: typed.Index(name, *attributes))
Unindexed = _subclass(_reference)

KEYS = {"notes": ["<key>"], "drafts": ["<key>"], "scores": ["<int>"], "groups": ["<key>"]}
KEYS["ledger"] = ["<period>"]
# By expression: the expression for the values of each attribute. The key is the last one.
ORDERS = {
    f"s.{name}": [*attributes.values(), *KEYS.get(mapping, [])]
    for name, (mapping, attributes) in INDEXES.items()
} | {"by_key(s.threads)": ["<text>", "<int>"], "by_key(s.names)": ["<text>"]}


def _bounds(kinds):
    """Return the arguments that can narrow a lookup whose remaining attributes have these kinds."""
    found = ["", ""]
    if kinds:
        found += [
            f"start={kinds[0]}, ",
            f"stop={kinds[0]}, ",
            f"start={kinds[0]}, stop={kinds[0]}, ",
        ]
    if kinds[:1] == ["<key>"]:
        found += ["prefix=<key>, "]
    if kinds[:1] == ["<text>"]:
        found += [
            "prefix=<text>, ",
            "prefix=<text>, start=<text>, ",
            "prefix=<text>, stop=<text>, ",
        ]
    if kinds[:1] == ["<shelf>"]:  # a tuple is then one value
        return [
            *found,
            "prefix=(<text>,), ",
            "start=(<text>,), ",
            "prefix=(<text>,), stop=<shelf>, ",
        ]
    if len(kinds) > 1:
        one, two = f"({kinds[0]},)", f"({kinds[0]}, {kinds[1]})"
        found += [f"start={two}, ", f"stop={two}, ", f"start={one}, stop={two}, "]
        found += [f"prefix={one}, ", f"prefix={two}, "]
        found += [f"prefix={one}, stop={two}, ", f"start={two}, stop={two}, "]
    if len(kinds) > 2:
        three = f"({', '.join(kinds[:3])})"
        found += [f"start={three}, ", f"stop={three}, "]
    return found


def _lookups():
    """Return the expressions that read an index, by kind."""
    found = defaultdict(list)
    for index, kinds in ORDERS.items():
        found["index"].append(index)
        bounds = _bounds(kinds)
        found["scan"] += [f"{index}.scan({each}reverse=<bool>)" for each in bounds]
        for fixed in range(len(kinds) + 1):
            values = "".join(f"{kind}, " for kind in kinds[:fixed])
            weight = max(3 - fixed, 1)  # with more values, a lookup rarely finds anything
            found["ends"].append(f"({index}.first({values}), {index}.last({values}))")
            if fixed < len(kinds):
                found["counts"] += [f"{index}.counts({values})"] * weight
            for arguments in [values + each for each in _bounds(kinds[fixed:])] * weight:
                found["count"].append(f"{index}.count({arguments})")
                found["find"].append(f"{index}.find({arguments}<slice>)")
                found["find keys"].append(f"{index}.find_keys({arguments}<slice>)")
                found["pager"].append(f"Pager({index}, {arguments}reverse=<bool>, limit=<limit>)")
    found["note scan"] = [
        each
        for each in found["scan"]
        if INDEXES.get(each.split(".")[1], ("",))[0] == "notes" and each.startswith("s.")
    ]
    return found


EXPRESSIONS = _lookups() | {
    "int": ["0", "1", "2", "3"],
    "bool": ["False", "True"],
    "limit": ["1", "2", "3"],
    "author": ["None", "0", "1", "2"],
    "key": ["'k0'", "'k1'", "'k2'", "'k3'", "'k1\\0'", "''", "next(iter(s.notes), 'k4')"],
    "text": [
        *("'a'", "'a'", "'b'", "''", "'ab'", "'a\\0'", "'a\\0b'", "'a\\1'", "'\\0'", "'é'"),
        *("'a\\ud800'", "'a\\uffff'", "'a\\U0010ffff'", "'a\\U0010ffffb'", "'\\U0010ffff'"),
    ],
    "number": [
        *("1", "1", "1.0", "True", "0", "-0.0", "False", "None", "None", "float('nan')", "0.5"),
        *("-float('nan')", "float('inf')", "-float('inf')", "-1", "-1.5", "-256", "255", "256"),
        *("2**53 + 1", "2.0**53", "2**53", "-2**63", "2**64 - 1", "1e300", "5e-324"),
    ],
    "time": [f"TIMES[{index}]" for index in range(len(TIMES))],
    "shelf": ["None", "('a', <author>)", "('a', <author>)", "(<text>, <author>)"],
    "label": ["None", "<int>", "<int>", "'a'", "'b'"],
    "period": ["Period(<int>, <int>)"],
    "slice": ["", "reverse=True", "limit=<int>", "offset=<int>", "<reverse slice>"],
    "reverse slice": ["reverse=<bool>, offset=<int>, limit=<int>"],
    "reply": ["Reply(<author>)", "Reply(<author>, [<int>, <int>])"],
    "new note": [
        "Note()",
        "Note(tags=[<text>, <text>, <text>], when=<time>, shelf=<shelf>, label=<label>)",
        "Note(<text>, <number>, [<text>, <text>], <time>, {<int>, <int>})",
        "Note(score=<number>, tags=[], when=<time>, fans={<int>}, votes={<text>: 1})",
        "Note(<text>, codes=(<int>, <int>), replies=[<reply>, <reply>], pinned=<reply>)",
    ],
    "note": ["note", "s.notes.setdefault(<key>, Note())", "s.notes.get(<key>, note)", "<found>"],
    "found": ["[*s.by_score.find(), note][0]", "(s.by_tag.last() or [note])[-1]"],
    "map": ["s.notes", "s.notes", "s.drafts", "s.scores", "s.groups", "s.threads", "s.names"],
    "lookup": [
        *("<find>", "<find keys>", "<find keys>", "<count>", "show_counts(<counts>)", "[*<scan>]"),
        *("<pager>.read_all(<int>)", "(<index>.first(), <index>.last())", "[*<map>.items()]"),
        *("<ends>", "len(<index>)"),
    ],
}
STATEMENTS = [
    *["out.append(repr(<lookup>))"] * 16,
    *["s.notes[<key>] = <new note>"] * 6,
    *["s.scores[<int>] = <number>", "s.threads[<text>, <int>] = <reply>"] * 2,
    *["s.names[<text>] = <int>", "s.groups[<key>].append(<int>)", "s.drafts[<key>] = <new note>"],
    *["s.ledger[<period>] = <reply>; s.ledger[<period>] = <reply>"] * 2,
    "s.notes[<key>] = Note(when=TIMES[4], fans={1}); s.notes[<key>] = Note(when=TIMES[5], fans={1})"
    "; out.append(show_counts(s.by_time.counts()))",
    # changes in place, also of a record that an earlier lookup has already seen
    *["note = <note>"] * 3,
    "note = <note>; s.by_score.count(); note.score = <number>; out.append(s.by_score.find_keys())",
    "tags = <note>.tags; s.by_tag.first(); tags.append(<text>); out.append(s.by_tag.find_keys())",
    "old = note.title; note.title = <text>; out.append(s.by_title.find_keys()); note.title = old",
    "<note>.title = <text>",
    "<note>.score = <number>",
    "<note>.when = <time>",
    "<note>.shelf = <shelf>; <note>.label = <label>",
    "<note>.tags.append(<text>)",
    "del <note>.tags[:1]",
    "<note>.fans ^= {<int>}",
    "<note>.votes[<text>] = <int>",
    "<note>.codes = (<int>,) * <int>",
    "<note>.replies.append(<reply>)",
    "<note>.pinned = [None, <reply>][<bool>]",
    "for reply in <note>.replies: reply.author = <author>; reply.likes.append(<int>)",
    "for reply in s.threads_by_author.find(<author>): reply.author = <author>",
    "out.append([each is note for each in s.by_title.find()])",
    "s.groups[<key>]",
    # deletions and whole fields
    "s.notes.pop(<key>, None)",
    "s.notes[<key>] = s.notes.pop(<key>)",
    "s.drafts[<key>] = s.notes.pop(<key>)",
    "<map>.popitem()",
    "del s.notes[next(iter(s.notes))]; raise CommandFailed('no')",  # it must keep its place
    "s.notes[<key>] = Note(); s.notes.pop(<key>, None); out.append([*s.notes])",
    "if <bool>: <map>.clear()",
    "for key in s.by_tag.find_keys(<text>): del s.notes[key]",
    "s.notes.update({<key>: <new note>, <key>: <new note>})",
    "s.notes = {k: v for k, v in reversed(s.notes.items()) if k != <key>}",
    "s.notes, s.drafts = s.drafts, s.notes",
    "old = s.notes; s.notes = {<key>: Note()}; out.append(repr(<find keys>)); s.notes = old",
    "s.scores = {<int>: <number>, <int>: <number>}",
    "s.threads = SortedMap(s.threads.scan((<text>,)))",
    # cursors that outlive a change
    "pager = <pager>; out.append(pager.read())",
    *["out.append(pager.read())"] * 2,
    "if <bool>: raise CommandFailed('no')",
]
# These change nothing that a later lookup could fail on, so they come last.
INVALID_ENDINGS = [
    "s.notes[<key>] = Note(tags=[1, 'a'])",
    "s.notes[<key>] = Note(); s.scores[0] = 'text'",
    "s.notes.setdefault(<key>, Note()).when = 'text'",
]
GRAMMAR = Grammar(
    EXPRESSIONS,
    STATEMENTS,
    mistakes=["raise CommandFailed('no')", "out.append(repr(<lookup>)); 1 / 0"],
    blocks=[
        *BLOCKS[:1] * 2,
        "for key, note in itertools.islice(<note scan>, 3):\n{}\n    out.append(key)",
        "for item in itertools.islice(<scan>, 3):\n{}\n    out.append(repr(item))",
        "steps = <scan>\nif True:\n{}\nout.append(repr(next(steps, None)))",
        "pager = <pager>; pager.read()\nif True:\n{}\nout.append(pager.read())",
    ],
)
EVERY_ENTRY = "out += " + ", ".join(f"{index}.find_keys()" for index in ORDERS)

unspecified = []
"""Results that the reference leaves open, but on which all real indexes must agree."""


class Pager:
    """Reads the pages of one lookup, by cursor."""

    def __init__(self, index, *values, **options):
        self._page, self._cursor = functools.partial(index.page, *values, **options), None
        self._kind = "map" if isinstance(index, SortedMap) else "index"

    def read(self, offset=0):
        page = self._page(after=self._cursor, offset=offset)
        self._cursor = page.next
        if isinstance(page.next, str):
            assert re.fullmatch(r"[\w.~-]+", page.next, re.ASCII), page.next
            unspecified.append((self._kind, page.next))
        return repr((page.items, page.total, page.next is None))

    def read_all(self, offset):
        pages = [self.read(offset)]
        while self._cursor is not None and len(pages) < 4:
            pages.append(self.read())
        return pages


def show_counts(counts):
    """Describe counts, without showing which of equal values, such as 1 and True, is the key."""
    unspecified.append(("counts", repr(counts)))
    ranked = [(rank(value), count) for value, count in counts.items()]
    return [([int(x) if x in (0, 1, 2**53) else x for x in order], n) for order, n in ranked]


def run_source(source, state, at=None):
    def by_key(mapping):
        return ReferenceIndex(lambda: mapping, None) if isinstance(state, Unindexed) else mapping

    variables = {"s": state, "out": [], "note": Note(), "by_key": by_key}
    variables["pager"] = Pager(state.by_tag, limit=2)
    exec(compiled(source), NAMES | variables)
    return repr(variables["out"])


NAMES = {
    each.__name__: each
    for each in (itertools, Note, Period, Reply, SortedMap, CommandFailed, Pager, show_counts)
} | {"TIMES": TIMES}


@dataclass(frozen=True)
class Run(typed.Command[Board, str]):
    source: str

    def apply(self, state, at):
        return run_source(self.source, state)


@dataclass(frozen=True)
class Ask(typed.Query[Board, str]):
    source: str

    def answer(self, state):
        return run_source(self.source, state)


def shuffle_notes(state, at):
    """A migration that changes indexed attributes in place."""
    for note in state.notes.values():
        note.title, note.tags = "".join(note.tags[:1]), [note.title]
    state.scores[0] = None


def copy_into(cls, state):
    """Copy a plain state, several times faster than ``deepcopy``."""

    def reply(old):
        return old and Reply(old.author, old.likes[:])

    def note(old):
        new = Note(**vars(old))
        new.tags, new.fans, new.votes = old.tags[:], set(old.fans), dict(old.votes)
        new.replies, new.pinned = [*map(reply, old.replies)], reply(old.pinned)
        return new

    return cls(
        {key: note(each) for key, each in state.notes.items()},
        {key: note(each) for key, each in state.drafts.items()},
        dict(state.scores),
        defaultdict(list, {key: each[:] for key, each in state.groups.items()}),
        SortedMap((key, reply(each)) for key, each in state.threads.items()),
        state.names.copy(),
        {key: reply(each) for key, each in state.ledger.items()},
    )


@functools.cache
def _initial_machine(first, second, migrate):
    """Return a machine at version 1, whose two versions have these state classes."""
    make = functools.partial(typed.Machine, check_determinism=False)
    original = make(first, Run, Ask)
    schema = original.common_schema(1, [original.describe()], b"", True)
    previous = None if first is second else original
    migration = migrate and (migrate if previous is None else _converting(second, migrate))
    machine = make(second, Run, Ask, version=2, previous=previous, migrate=migration)
    machine.adopt(1, schema)
    return machine


def _converting(cls, migrate):
    def convert(old, at):
        migrate(old, at)
        return cls(**{each.name: getattr(old, each.name) for each in fields(old)})

    return convert


def observe(function, *arguments):
    """Return the outcome of a call, and the ``unspecified`` results on its way."""
    unspecified.clear()
    result = outcome(function, *arguments)
    return from_bytes(result) if isinstance(result, bytes) else result, unspecified[:]


def is_same(result, expected):
    return type(result) is type(expected) if isinstance(expected, Exception) else result == expected


def unnamed(details):
    """Cut the checksum off a map's cursors. It covers the field's name, which a plain map lacks."""
    return [text[6:] if kind == "map" else text for kind, text in details]


def check_command(command, is_valid, at, model, replicas):
    """Apply a command everywhere. Return its result and the model afterwards."""
    trial, data = copy_into(Unindexed, model), typed.request_bytes(command)
    expected, _ = observe(command.apply, trial, at)
    plain, plain_details = observe(command.apply, copy_into(Indexed, model), at)
    assert is_same(plain, expected), f"a plain instance: {plain!r}, not {expected!r}"
    if not is_valid and not isinstance(expected, Exception):
        expected = typed.StateError("a value has the wrong type")
    all_details = []
    for name, replica in replicas.items():
        result, details = observe(replica.apply, data, at)
        assert is_same(result, expected), f"the {name} replica: {result!r}, not {expected!r}"
        if isinstance(replica.state, Indexed):
            all_details.append(details)
            assert details == all_details[0], f"the {name} replica: {all_details}"
            assert unnamed(details) == unnamed(plain_details), f"{details}, not {plain_details}"
    return expected, model if isinstance(expected, Exception) else trial


def check_query(query, model, replicas):
    expected, data = outcome(query.answer, model), typed.request_bytes(query)
    for name, replica in replicas.items():
        result, _ = observe(replica.query, data)
        assert is_same(result, expected), f"{query} at {name}: {result!r}, not {expected!r}"


def check_state(seed, counts, digest):
    """Run a series of programs on one state, and raise AssertionError at the first difference."""
    rng = random.Random(seed)
    first, migrate = rng.choice([Indexed, Indexed, Unindexed]), rng.choice([None, shuffle_notes])
    running = _initial_machine(first, Indexed, migrate)._fork()
    unindexed = _initial_machine(Unindexed, Unindexed, migrate)._fork()
    model, upgrade_slot = Unindexed(), rng.randint(1, 8)
    snapshot = list(running.snapshot())
    for slot in range(1, PROGRAMS_PER_STATE + 1):
        at, before, source = Stamp(slot, 0, 0), model, GRAMMAR.generate(rng)
        if not (is_valid := rng.random() < 0.97):
            source += "\n" + GRAMMAR.expand(rng, rng.choice(INVALID_ENDINGS))
        restored = copy.copy(running)
        restored.restore(snapshot)
        replicas = {"running": running, "restored": restored, "unindexed": unindexed}
        # A slow query runs in a thread, on a copy that is built while later commands are applied.
        build_copy = running.copy_for_queries() if slot % 5 == 0 else None
        try:
            result, model = check_command(Run(source), is_valid, at, model, replicas)
            if slot == upgrade_slot:
                model = copy_into(Unindexed, model)
                if migrate:
                    migrate(model, at)
                for each in replicas.values():
                    each.migrate(at.at_version(2))
            effects = {name: each._paxos_take_effect() for name, each in replicas.items()}
            assert len(set(effects.values())) == 1, effects
            snapshot = list(running.snapshot())
            assert snapshot == list(restored.snapshot()) == list(unindexed.snapshot()), "snapshots"
            lookup = GRAMMAR.expand(rng, "out.append(<lookup>)")
            check_query(Ask(lookup), model, {"running": running, "restored": restored})
            if build_copy:
                check_query(Ask(EVERY_ENTRY), before, {"copied": build_copy()})
                check_query(Ask(EVERY_ENTRY), model, {"running": running})
        except Exception as error:
            error.add_note(f"seed {seed}, program {slot}:\n{source}\non {before}")
            raise
        counts["raised" if isinstance(result, Exception) else "applied"] += 1
        digest.update(repr((result, effects, snapshot)).encode())


if __name__ == "__main__":
    main(check_state, *map(int, sys.argv[1:]))

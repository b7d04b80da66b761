"""Prints what typed machines do while their feature level rises, with any release from 1.1.0 on.

Usage: ``python -m tests.upgrade.level_program SEEDS LEVEL_MAX``. The first line is the library's
path. Each other line has a level, a random step, its outcome, and checksums of the changes and of
the snapshot. The steps aim at the rules that a level has changed, and at the stack depth of each
hook. Raises, restores, copies and a migration come between them.
"""

import random
import sys
import zlib
from collections import Counter
from dataclasses import dataclass, field, replace
from datetime import datetime
from decimal import Decimal, localcontext
from zoneinfo import ZoneInfo

import pydantic

from paxos import CommandFailed, RequiredPermission, Stamp, typed
from paxos.tasks import task
from statemachines.typed.requests.base import Encoding, encode
from statemachines.typed.requests.idempotency import make_key_wrapper
from statemachines.typed.requests.key_table import quota_request
from statemachines.typed.requests.marks import SentCommand
from statemachines.typed.requests.outbox import removal_command
from tests.upgrade.old_schemas import schema_at, with_old_rules

LEVELS = (5, 7, 8, 9, 10, 11, 12, 13)
"""At level 5, a machine has no schema."""

STEPS = 60
IN_BERLIN = datetime(2026, 3, 27, 12, tzinfo=ZoneInfo("Europe/Berlin"))


@dataclass(frozen=True, order=True)
class Period:
    year: int
    month: int


class Flags(pydantic.BaseModel, frozen=True):
    is_admin: bool = False


@dataclass
class Cart:
    items: list[int]


@task
def mail(when: datetime) -> None:
    pass


def frames_left():
    try:
        return frames_left() + 1
    except RecursionError:
        return 0


def digits():
    return len((Decimal(1) / 3).as_tuple().digits)


def define_state(kind):
    @dataclass
    class Shop(object if kind == "plain" else typed.State):
        notes: dict[int, str] = field(default_factory=dict)
        times: dict[int, datetime] = field(default_factory=dict)
        sets: list[frozenset[int]] = field(default_factory=list)
        flags: Flags = field(default_factory=Flags)
        alarm: int | None = None
        if kind in ("objects", "indexes"):
            carts: dict[int, Cart] = field(default_factory=dict)
            visits: Counter[int] = field(default_factory=Counter)
            books: dict[Period, Period] = field(default_factory=dict)
            sales: typed.SortedMap[int, int] = field(default_factory=typed.SortedMap)
        if kind == "indexes":
            by_month = typed.Index("books", "month")

        def due(self):
            return self.alarm

        def pass_time(self, at):
            self.alarm, self.notes[-1] = None, f"{frames_left()} {digits()}"

    return Shop


def define(kind):
    """Return the factory of a machine, and its command and query."""
    shop_class, stored, fallback, hidden = define_state(kind), Cart([]), Cart([]), Cart([])

    def change_constant(shop, n):
        if n % 3 == 0:
            items = shop.carts.setdefault(n, stored).items
        elif n % 3 == 1:
            items = shop.carts.get(n, fallback).items
        else:
            items = replace(shop.carts.get(n, hidden)).items
        items.append(n)
        return items

    @dataclass(frozen=True)
    class Do(typed.Command[shop_class, tuple[str, Flags, datetime]]):
        action: str
        n: int
        period: Period
        when: datetime
        flags: Flags
        fails: bool
        measures_decoding: bool

        def __post_init__(self):
            object.__setattr__(self, "_depth", frames_left() if self.measures_decoding else 0)

        def needs(self, shop):
            yield RequiredPermission("write", f"{frames_left()} {digits()} {self._depth}")

        def apply(self, shop, at):
            n, seen = self.n, None
            match self.action:
                case "depth":
                    seen = frames_left(), self._depth, digits(), at.random.random()
                case "values":
                    shop.times[n], shop.flags, shop.alarm = self.when, self.flags, n
                    shop.sets = [*shop.sets[-2:], frozenset({n, 8, 16})]
                    seen = shop.times, shop.sets, type(shop.notes), self.flags.model_fields_set
                case "task":
                    mail.enqueue(self.when)
                case "constant":
                    seen = change_constant(shop, n)
                case "lookup":
                    shop.books[self.period] = Period(n, 1)
                    shop.visits[n] += 1
                    shop.sales[n] = n
                    seen = shop.sales.page(limit=1), type(shop.visits), shop.by_month.find_keys()
            if self.fails:
                raise CommandFailed(repr(seen))
            return repr(seen), self.flags, self.when

    @dataclass(frozen=True)
    class Ask(typed.Query[shop_class, str]):
        def answer(self, shop):
            books = shop.by_month.find_keys() if kind == "indexes" else None
            return repr((shop.notes, shop.times, books, digits()))

    def migrate(shop, at):
        shop.notes[-2], shop.times[-2] = f"{frames_left()} {digits()}", IN_BERLIN

    def create():
        with localcontext(prec=9):
            first = typed.Machine(shop_class, Do, Ask, check_determinism=False)
            options = {"version": 2, "previous": first, "migrate": migrate}
            return with_old_rules(
                typed.Machine(shop_class, Do, Ask, check_determinism=False, **options)
            )

    return create, Do, Ask


class Run:
    """One machine, from a random level on."""

    def __init__(self, seed, level_max):
        self._rng = rng = random.Random(seed)
        self._kind = kind = rng.choice(["plain", "proxies", "objects", "indexes"])
        self._actions = ["depth", "values", "task"]
        self._levels = [each for each in LEVELS if each <= level_max]
        if kind in ("objects", "indexes"):
            self._actions += ["constant", "constant", "lookup"]
            self._levels = [each for each in self._levels if each not in (7, 8)]
        self._create, self._do, self._ask = define(kind)
        self._machine, self._version, self._schema, self._sent = self._create(), 1, b"", 0
        self._level = self._slot_level = rng.choice(self._levels)
        self._slot = 0
        self._adopt()

    def _adopt(self):
        active = self._schema if self._level >= 12 else b""
        self._schema = schema_at(self._machine, self._level, self._version, active)
        self._machine.adopt(self._version, self._schema)
        return zlib.crc32(self._schema)

    def _stamp(self):
        at = Stamp(self._slot, 0, self._slot * 100_000).at_version(self._version)
        at.feature, at.caller = self._slot_level, self._rng.choice(["", "ann"])
        return at

    def _command(self):
        rng = self._rng
        command = self._do(
            rng.choice(self._actions),
            rng.randrange(9),
            Period(rng.randrange(3), rng.randrange(3)),
            IN_BERLIN,
            rng.choice([Flags(), Flags(is_admin=False)]),
            rng.random() < 0.3,
            # Otherwise a constructor decodes it, whose frames vary as the interpreter optimizes it.
            self._level >= 9 and self._kind != "plain",
        )
        data = rng.choice([typed.request_bytes(command), encode(command, Encoding.EXACT)])
        match rng.randrange(10):
            case 0 | 1:
                return make_key_wrapper(command.action, rng.choice("ab"), 2)(data)
            case 2 | 3:
                number = self._sent + 1
                previous = b"%d" % self._sent if self._sent else b""
                fields = b"q" * 12, number, previous, b"%d" % number, b"r" * 12, 0, data
                return SentCommand(*fields).encode()
            case 4:
                return rng.choice([quota_request(10**6), removal_command("mail", 1)])
        return data

    def apply(self):
        data, at, machine = self._command(), self._stamp(), self._machine
        needs = outcome(lambda: list(machine.command_needs(data)))
        repeats, result = machine._repeats_key(data, at), outcome(machine.apply, data, at)
        self._sent = max((each.number for each in machine._tables.marks._marks.values()), default=0)
        return needs, repeats, result

    def query(self):
        return self._machine.query(typed.request_bytes(self._ask()))

    def fire_timer(self):
        return self._machine.due(), self._machine.pass_time(self._stamp())

    def raise_slot_level(self):
        """The schema keeps its level for now, as in a restored cluster."""
        self._slot_level = self._rng.choice([n for n in self._levels if n >= self._slot_level][:3])

    def raise_level(self):
        self.raise_slot_level()
        self._level = self._slot_level
        return self._adopt()

    def restore(self):
        chunks = list(self._machine.snapshot())
        if self._rng.random() < 0.5:  # a new member, or one that gets an old snapshot late
            self._machine = self._create()
            self._machine.adopt(self._version, self._schema)
        self._machine.restore(chunks)

    def fork(self):
        self._machine = self._machine._fork()

    def migrate(self):
        if self._version == 2 or not self._schema:
            return None
        at = self._stamp()
        rehearsed = zlib.crc32(b"".join(self._machine.rehearse(2, at)))
        self._machine.migrate(at.at_version(2))
        self._version, self._schema = 2, b""
        return rehearsed, self._adopt()

    def step(self):
        self._slot += 1
        weights = {self.apply: 30, self.query: 3, self.fire_timer: 3, self.restore: 3}
        weights |= {self.raise_level: 2, self.raise_slot_level: 1, self.fork: 1, self.migrate: 1}
        (step,) = self._rng.choices(list(weights), list(weights.values()))
        result = outcome(step)
        effect, snapshot = self._machine._paxos_take_effect(), b"".join(self._machine.snapshot())
        print(self._level, step.__name__, ascii(result), effect, zlib.crc32(snapshot), sep="\t")


def outcome(function, *arguments):
    try:
        return function(*arguments)
    except Exception as error:  # noqa: BLE001 - the releases must fail alike
        return f"{type(error).__name__}: {error}"


def main(seeds, level_max):
    print(typed.__file__)
    sys.setrecursionlimit(120)
    for seed in range(seeds):
        run = Run(seed, level_max)
        for _ in range(STEPS):
            run.step()


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))

"""``paxos inspect --state``: a state, a field or a record, and the commands that have changed it.

A terminal gets about one screen. A pipe, a file and ``--json`` get everything.
"""

from __future__ import annotations

import shutil
import sys
from collections import deque
from collections.abc import Mapping
from functools import partial
from itertools import islice
from typing import Any, NamedTuple

import click

from paxos.archive.history import History, LoggedCommand, view_state
from paxos.cli.data.history_json import command_to_json, to_json
from paxos.cli.data.shapes import Shape, dump_json
from paxos.cli.data.state_fields import CONFIG_FIELD, Field, read_fields
from paxos.cli.exits import CommandError, Exit
from paxos.cli.output import print_json, print_line, print_table, unlimited_digits, warn
from paxos.core.state_machine import StateMachine
from statemachines import typed
from statemachines.typed.interface import call_with_stack, is_record

ROWS_MAX = 20
CELL_CHARACTERS_MAX = 36  # a UUID
VALUE_CHARACTERS_MAX = 400


class Selection(NamedTuple):
    """The values of ``--state``, ``--field`` and ``--key``."""

    machine: str
    field: str | None = None
    key: str | None = None


def print_state(machine: StateMachine, selection: Selection, as_json: bool) -> None:
    """Print the selected part of a state."""
    as_json = as_json or not sys.stdout.isatty()
    if as_json and selection.field is None:
        if (value := view_state(machine)) is machine:
            raise click.UsageError(f"{selection.machine} has no JSON form; use paxos.open_history")
        call_with_stack(lambda: print_json(to_json(value)))
    elif selection.field is None and isinstance(machine, typed.Machine):
        read_fields(machine, _print_fields)
    else:
        name = CONFIG_FIELD if selection.field is None else selection.field
        read_fields(machine, partial(_print_part, selection._replace(field=name), as_json))


def _select(
    selection: Selection, fields: Mapping[str, Field], *, is_exact: bool = False
) -> tuple[Field, Shape, list[Any]]:
    """Return the field, and the shape and value of the selection. An absent key has no value."""
    machine, name, key = selection
    if (field := fields.get(name or "")) is None:
        raise CommandError(Exit.USAGE, f"{machine} has no field {name!r}; use: {', '.join(fields)}")
    if key is None:
        return field, field.shape, [field.value]
    if not field.is_table:
        raise CommandError(Exit.USAGE, f"{name} has no keys: leave out --key")
    return field, field.row, field.find(key, is_exact=is_exact)


def _print_part(selection: Selection, as_json: bool, fields: Mapping[str, Field]) -> None:
    field, shape, values = _select(selection, fields)
    if not values:
        hints = [f"A key looks like {field.key_to_text(key)}" for key, _ in islice(field.rows(), 1)]
        raise CommandError(Exit.REFUSED, f"{selection.field} has no key {selection.key}", *hints)
    if as_json:
        print_json(to_json(values[0]))
    elif field.is_table and selection.key is None:
        _print_rows(field)
    else:
        _print_value(shape, values[0])


def _print_fields(fields: Mapping[str, Field]) -> None:
    rows = [
        (name, f"{len(each.value):,}", "")
        if each.is_table
        else (name, "", _clip(each.shape.to_text(each.value), CELL_CHARACTERS_MAX))
        for name, each in fields.items()
    ]
    print_table(("field", "items", "value"), rows)
    print_line("Add --field NAME to see one, or --json for everything.")


def _print_rows(field: Field) -> None:
    columns, size = field.columns, len(field.value)
    rows = list(islice(field.rows(), ROWS_MAX))
    keys = [field.key_to_text(key) for key, _ in rows]
    texts = {n: [s.to_text(getattr(value, n)) for _, value in rows] for n, s in columns.items()}
    texts = texts or {"value": [field.row.to_text(value) for _, value in rows]}
    # A record often repeats its key, and the screen has no room for a UUID twice.
    key_name = next((f"key = {n}" for n in columns if rows and texts[n] == keys), "key")
    if key_name != "key":
        del texts[key_name.removeprefix("key = ")]
    elif key_name in texts:
        key_name = "(key)"
    width = max(CELL_CHARACTERS_MAX, shutil.get_terminal_size().columns // (len(texts) + 1))
    cells = [
        [_clip(key, VALUE_CHARACTERS_MAX), *(_clip(each, width) for each in row)]
        for key, *row in zip(keys, *texts.values(), strict=True)
    ]
    print_table([key_name, *texts], cells, optional_columns=list(texts)[:0:-1])
    print_line(f"{len(rows)} of {size:,} items. Add --key KEY to see one, or --json for all.")


def _print_value(shape: Shape, value: Any) -> None:
    cls = value.__class__
    if is_record(cls):
        texts = {n: each.to_text(getattr(value, n)) for n, each in shape.fields(cls).items()}
        rows = [(name, _clip(text, VALUE_CHARACTERS_MAX)) for name, text in texts.items()]
        print_table(("field", "value"), rows, title=cls.__name__, wrap_column="value")
    else:
        texts = {"": shape.to_text(value)}
        print_line(_clip(texts[""], VALUE_CHARACTERS_MAX))
    if any(len(text) > VALUE_CHARACTERS_MAX for text in texts.values()):
        print_line("Add --json to see long values in full.")


def _clip(text: str, length: int) -> str:
    return text if len(text) <= length else f"{text[: length - 3]}..."


class _Version(NamedTuple):
    """A record at one time.

    Attributes:
        data: Its JSON data, as it is printed.
        exact: What that leaves out: time zones, the classes in a union, secrets, and the spelling
            of a setting. It includes the JSON text, because ``==`` takes 1, 1.0 and True for one.
    """

    data: Any
    exact: Any


def print_changes(
    history: History, selection: Selection, since: str, until: str | None, as_json: bool
) -> None:
    """Print the commands that have changed a record, or a field that has no keys."""
    # A migration may add or remove the field, so it is an error only if no version has it.
    errors: deque[CommandError] = deque(maxlen=1)
    has_field = False

    def observe(fields: Mapping[str, Field]) -> _Version | None:
        nonlocal has_field
        try:
            field, shape, values = _select(selection, fields, is_exact=True)
        except CommandError as error:
            errors.append(error)
            return None
        has_field = True
        if field.is_table and field.shape.kind is dict and selection.key is None:
            raise click.UsageError("--since lists the changes of one record: add --key")
        if not values:
            return None
        text, secrets = dump_json(shape.to_json(values[0])), to_json(values[0], _reveal)
        return _Version(to_json(values[0]), (text, secrets, field.find_stored(selection.key)))

    changes = history._changes(selection.machine, lambda m: read_fields(m, observe), since, until)
    is_bounded = sys.stdout.isatty() and not as_json
    numbered = enumerate(changes, 1)
    count = 0
    for count, change in deque(numbered, ROWS_MAX) if is_bounded else numbered:  # noqa: B007
        call_with_stack(_print_change, *change, as_json)
    if not has_field:
        raise errors[0]
    if is_bounded and count > ROWS_MAX:
        print_line(f"The last {ROWS_MAX} of {count:,} changes. Add --until, or --json for all.")
    if not count:
        ranges = [f"The source has {each}" for each in history.ranges]
        text = "no command in that range has changed it; check the key and the times"
        if all(each.first == each.last for each in history.ranges):
            text = "this source has a state but no command history; inspect the cluster's archive"
        warn(text, "", *ranges)


def _reveal(value: Any) -> Any:
    return value.get_secret_value() if hasattr(value, "get_secret_value") else str(value)


def _prints_alike(old: Any, new: Any) -> bool:
    """Compare JSON data as its text would, which a very long integer does not have."""
    if isinstance(old, dict) and isinstance(new, dict):
        return _prints_alike([*old.items()], [*new.items()])
    if isinstance(old, list | tuple) and isinstance(new, list | tuple):
        return len(old) == len(new) and all(map(_prints_alike, old, new))
    return type(old) is type(new) and (repr(old) == repr(new) if type(old) is float else old == new)


@unlimited_digits()
def _print_change(
    command: LoggedCommand, before: _Version | None, after: _Version | None, as_json: bool
) -> None:
    old, new = (each.data if each else None for each in (before, after))
    if as_json:
        print_json(command_to_json(command) | {"before": old, "after": new})
        return
    if not (before and after):
        text = f"created: {dump_json(new)}" if after else f"deleted: {dump_json(old)}"
    elif isinstance(old, dict) and isinstance(new, dict) and [*old] == [*new]:
        names = [name for name in new if not _prints_alike(old[name], new[name])]
        text = ", ".join(f"{n}: {dump_json(old[n])} -> {dump_json(new[n])}" for n in names)
    else:
        text = "" if _prints_alike(old, new) else f"{dump_json(old)} -> {dump_json(new)}"
    is_setting = after is not None and after.exact[-1] is not None
    hidden = "its spelling or content type" if is_setting else "a secret, a time zone or a type"
    for line in (str(command), f"  {text or f'{hidden} has changed'}"):
        print_line(_clip(line, VALUE_CHARACTERS_MAX) if sys.stdout.isatty() else line)

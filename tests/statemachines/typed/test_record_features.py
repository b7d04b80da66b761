"""Records in a state keep the features of their class, such as pydantic's, or a property."""

import math
from dataclasses import dataclass, field
from typing import Annotated, Literal

import pydantic
import pytest

import paxos
from paxos import typed
from statemachines.typed.requests.base import decode_request_result


class Opened(pydantic.BaseModel):
    kind: Literal["opened"] = "opened"


class Closed(pydantic.BaseModel):
    kind: Literal["closed"] = "closed"


Event = Annotated[Opened | Closed, pydantic.Field(discriminator="kind")]


class Tile(pydantic.BaseModel):
    side_mm: int = pydantic.Field(alias="sideMm", gt=0)

    @pydantic.computed_field
    @property
    def area(self) -> int:
        return self.side_mm**2


class User(pydantic.BaseModel, validate_assignment=True):
    name: Annotated[str, pydantic.AfterValidator(lambda name: name.lower())] = ""
    extras: list[str] = []


GUEST = User()


@dataclass
class Sensor:
    readings: list[float]
    tenths: int = 200

    @property
    def degrees(self):
        return self.tenths / 10

    @degrees.setter
    def degrees(self, value):
        self.tenths = round(10 * value)


@dataclass
class App(typed.State):
    events: list[Event] = field(default_factory=list)
    tiles: list[Tile] = field(default_factory=list)
    users: dict[int, User] = field(default_factory=lambda: {1: User()})
    sensors: dict[str, Sensor] = field(default_factory=lambda: {"hall": Sensor([math.nan, 2.0])})


@dataclass(frozen=True)
class Log(typed.Command[App, list[Event]]):
    event: Event

    def apply(self, app, at):
        app.events.append(self.event)
        return app.events


@dataclass(frozen=True)
class AddTile(typed.Command[App, list[str]]):
    text: str

    def apply(self, app, at):
        try:
            app.tiles.append(Tile.model_validate_json(self.text))
        except pydantic.ValidationError as error:
            raise paxos.CommandFailed(error.errors()[0]["type"]) from error
        return [tile.model_dump_json(by_alias=True) for tile in app.tiles]


@dataclass(frozen=True)
class Rename(typed.Command[App, User]):
    name: str

    def apply(self, app, at):
        app.users[1].name = self.name
        return app.users[1]


@dataclass(frozen=True)
class Extend(typed.Command[App, list[str]]):
    user: int
    extra: str

    def apply(self, app, at):
        user = app.users.get(self.user, GUEST).model_copy()
        user.extras.append(self.extra)
        if self.extra == "gpu":
            raise paxos.CommandFailed("sold out")
        app.users[self.user] = user
        return user.extras


@dataclass(frozen=True)
class Warm(typed.Command[App, int]):
    def apply(self, app, at):
        app.sensors["hall"].degrees += 0.5
        return app.sensors["hall"].tenths


@dataclass(frozen=True)
class CountGaps(typed.Query[App, int]):
    def answer(self, app):
        return sum(map(math.isnan, app.sensors["hall"].readings))


def new_machine():
    return typed.Machine(App, Log, AddTile, Rename, Extend, Warm, CountGaps)


def submit(machine, command):
    result = machine.apply(typed.request_bytes(command), paxos.Stamp(1, 0, 0))
    return decode_request_result(command, result)


def restarted(machine):
    copy = new_machine()
    copy.restore(iter(list(machine.snapshot())))
    return copy


def test_models_that_differ_only_by_a_literal_keep_their_classes():
    machine = new_machine()
    submit(machine, Log(Closed()))
    assert submit(restarted(machine), Log(Opened())) == [Closed(), Opened()]


def test_stored_model_keeps_its_alias_and_its_computed_field():
    machine = new_machine()
    submit(machine, AddTile('{"sideMm": "3"}'))
    tiles = submit(restarted(machine), AddTile('{"sideMm": 2}'))
    assert tiles == ['{"sideMm":3,"area":9}', '{"sideMm":2,"area":4}']


def test_model_that_a_command_creates_runs_its_validators():
    with pytest.raises(paxos.CommandFailed, match="greater_than"):
        submit(new_machine(), AddTile('{"sideMm": 0}'))


def test_stored_model_validates_an_assignment_if_its_class_says_so():
    assert submit(restarted(new_machine()), Rename("ANN")).name == "ann"


def test_rejected_change_of_a_shallow_copy_of_a_constant_model_is_undone():
    machine = new_machine()
    with pytest.raises(paxos.CommandFailed, match="sold out"):
        submit(machine, Extend(2, "gpu"))
    assert submit(machine, Extend(3, "disk")) == ["disk"]


def test_change_through_a_property_is_stored():
    machine = new_machine()
    submit(machine, Warm())
    assert submit(restarted(machine), Warm()) == 210


def test_query_that_reads_nan_is_not_taken_for_a_change():
    query = CountGaps()
    assert decode_request_result(query, new_machine().query(typed.request_bytes(query))) == 1

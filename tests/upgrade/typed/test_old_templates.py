"""What a template finds in a ``SortedMap`` at the feature levels below 12."""

from dataclasses import dataclass, field

import jinja2
import pytest

from paxos import Stamp, typed
from statemachines.typed.values.encoding import from_bytes
from tests.upgrade.old_schemas import at_level


@dataclass
class Site(typed.State):
    stats: typed.SortedMap[str, int] = field(default_factory=typed.SortedMap)


@dataclass(frozen=True)
class Render(typed.Command[Site, str]):
    def apply(self, site, at):
        site.stats["count"] = 3
        return jinja2.Template("{{ n }} {{ m.count }}").render(m=site.stats, n=site.stats.count())


@pytest.mark.parametrize(
    ("level", "text"),
    [(9, "1 3"), (10, "1 <bound method Ranges.count of SortedMap({'count': 3})>"), (11, "1 3")],
)
def test_command_renders_what_the_release_of_its_level_does(level, text):
    machine = typed.Machine(Site, Render)
    at_level(machine, level)
    assert from_bytes(machine.apply(typed.request_bytes(Render()), Stamp(1, 0, 0))) == text

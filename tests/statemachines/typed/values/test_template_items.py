"""The methods that ``SortedMap`` has gained since release 0.8.0 hide no item from a template."""

from dataclasses import dataclass, field

import jinja2
import pytest
from jinja2.sandbox import SandboxedEnvironment

from paxos import Stamp, typed
from statemachines.typed.codec.serialization import from_bytes


@pytest.mark.parametrize("environment", [jinja2.Environment, SandboxedEnvironment])
@pytest.mark.parametrize("name", ["count", "counts", "find", "find_keys", "page"])
def test_template_reads_an_item_as_from_a_dictionary(environment, name):
    source = "{{ m.X }} {{ m['X'] }} {{ m.X or 0 }} {{ m.X is defined }} {{ m.X|default(7) }}"
    template = environment().from_string(source.replace("X", name))
    for items in ({name: 3}, {}):
        assert template.render(m=typed.SortedMap(items)) == template.render(m=items)


@pytest.mark.parametrize("environment", [jinja2.Environment, SandboxedEnvironment])
@pytest.mark.parametrize("undefined", [jinja2.Undefined, jinja2.StrictUndefined])
def test_template_calls_a_method(environment, undefined):
    template = environment(undefined=undefined).from_string("{{ m.count() }} {{ m.find(start=2) }}")
    assert template.render(m=typed.SortedMap({1: 5, 2: 6})) == "2 [6]"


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
    machine.adopt(1, machine.common_schema(1, [machine.describe()], b"", True, level))
    assert from_bytes(machine.apply(typed.request_bytes(Render()), Stamp(1, 0, 0))) == text

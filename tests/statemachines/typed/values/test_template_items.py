"""The methods that ``SortedMap`` has gained since release 0.8.0 hide no item from a template."""

import jinja2
import pytest
from jinja2.sandbox import SandboxedEnvironment

from paxos import typed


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

"""No modules import each other when they run, not even from inside a function.

``lint-imports`` checks the layers between packages. Only annotations may refer back, for example
from a table's views to the table.
"""

from graphlib import CycleError, TopologicalSorter

from tests.architecture.import_scanner import imports
from tests.architecture.sources import PRODUCT, load, snippet


def find_cycle(sources):
    modules = {each.module for each in sources}
    graph = {}
    for source in sources:
        names = [each.name for each in imports(source.tree) if not each.typing_only]
        graph[source.module] = {n if n in modules else n.rpartition(".")[0] for n in names}
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        return error.args[1]
    return []


def test_product_has_no_import_cycle():
    assert find_cycle(load(*PRODUCT)) == []


def test_cycle_through_a_function_is_found_but_one_through_an_annotation_is_not():
    first = snippet("from b import name", "a")
    assert set(find_cycle([first, snippet("def f():\n    import a", "b")])) == {"a", "b"}
    assert find_cycle([first, snippet("if TYPE_CHECKING:\n    import a", "b")]) == []

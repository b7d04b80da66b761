"""Every name that a released module listed in ``__all__`` is still exported, public or not."""

from __future__ import annotations

import ast
import zipfile
from collections import defaultdict
from importlib import import_module

import pytest

from tests.golden import release


def released_exports() -> dict[str, set[str]]:
    """Return every name that a module of any recorded wheel has in ``__all__``, by module."""
    exports = defaultdict(set)
    for recorded in release.RELEASES:
        with zipfile.ZipFile(recorded.wheel) as wheel:
            sources = {path: wheel.read(path) for path in wheel.namelist() if path.endswith(".py")}
        for path, source in sources.items():
            module = path.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
            for node in ast.parse(source).body if b"__all__" in source else ():
                match node:
                    case (
                        ast.Assign(targets=[ast.Name("__all__")])
                        | ast.AnnAssign(target=ast.Name("__all__"))
                        | ast.AugAssign(target=ast.Name("__all__"))
                    ):
                        exports[module].update(ast.literal_eval(node.value))
    return exports


@pytest.mark.slow
@pytest.mark.gate
def test_every_name_in_a_released_export_list_is_still_exported() -> None:
    exports = released_exports()
    assert "holds" in exports["statemachines.edge_config"]
    missing = set()
    for module_name, names in exports.items():
        module = import_module(module_name)
        exported = {name for name in getattr(module, "__all__", names) if hasattr(module, name)}
        missing |= {f"{module_name}:{name}" for name in names - exported}
    assert not missing

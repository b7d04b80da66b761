"""Every benchmark module can be imported, so a rename in the product cannot break one unnoticed."""

from __future__ import annotations

from importlib import import_module
from pkgutil import walk_packages

import benchmarks


def test_every_benchmark_module_imports() -> None:
    modules = [found.name for found in walk_packages(benchmarks.__path__, "benchmarks.")]
    assert {"benchmarks.growth", "benchmarks.peers.ours"} <= set(modules)
    for module in modules:
        import_module(module)

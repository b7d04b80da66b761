"""A copy of the user's modules for each simulated process.

Real processes share no lock or cache, so simulated ones must not either. Each imports the user's
modules again, and ``sys.modules`` holds the copies of whichever process is running. Python's and
installed libraries are imported once, because most cannot be imported twice.
"""

from __future__ import annotations

import copy
import importlib.abc
import site
import sys
import sysconfig
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from importlib.machinery import ModuleSpec, SourceFileLoader
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any

Modules = dict[str, ModuleType]
"""The user's modules that one process has imported."""

_OWN_PACKAGES = ("paxos", "transports", "statemachines", "jepsen_like")

_MAIN_ALIAS = "__mp_main__"
"""The ``__name__`` of a script's copy, as in multiprocessing, so that it does not run again."""


class ModuleIsolation(importlib.abc.MetaPathFinder, importlib.abc.Loader):
    """The import hook for all runs of one test.

    A module is the user's if its source is outside Python's library directories, or if its package
    imports ``paxos``.

    Args:
        shared: The names of modules and packages that are imported only once anyway.

    Attributes:
        originals: The user's modules as they are outside the simulation.
    """

    def __init__(self, shared: Collection[str]) -> None:
        for name in shared:
            importlib.import_module(name)
        self._shared = (*shared, *_OWN_PACKAGES)
        paths = {sysconfig.get_path(key) for key in ("stdlib", "platstdlib", "purelib", "platlib")}
        self._library_paths = [Path(each).resolve() for each in (*paths, *site.getsitepackages())]
        self._library_paths += _list_installed_elsewhere(self._library_paths)
        self._packages = {
            name.partition(".")[0] for name, each in _loaded_modules() if _imports_paxos(each)
        }
        self._specs = {
            name: spec for name, each in _loaded_modules() if (spec := self._find_own(name, each))
        }
        for name in list(self._specs):  # a package without code still holds its modules
            while (name := name.rpartition(".")[0]) and name in sys.modules:
                if not vars(sys.modules[name]).get("__file__"):
                    paths_of_package = vars(sys.modules[name]).get("__path__", ())
                    self._specs.setdefault(name, _package_spec(name, paths_of_package))
        self.originals: Modules = {name: sys.modules[name] for name in self._specs}
        self._code: dict[str, CodeType | None] = {}
        self._is_own_by_path: dict[str, bool] = {}
        self._active = self.originals
        self._imported: list[str] = []  # since the last switch

    def is_own_file(self, path: str) -> bool:
        """Return whether a file is the source of a module that is copied or shared on request."""
        if path not in self._is_own_by_path:  # a file that runs has been imported
            self._is_own_by_path[path] = any(
                spec.origin == path for spec in self._specs.values()
            ) or any(
                vars(module).get("__file__") == path
                and _is_within(name, self._shared[: -len(_OWN_PACKAGES)])
                for name, module in _loaded_modules()
            )
        return self._is_own_by_path[path]

    def _find_own(self, name: str, module: ModuleType) -> ModuleSpec | None:
        """Return the spec of a loaded module if it is the user's."""
        spec, path = vars(module).get("__spec__"), vars(module).get("__file__")
        if path and (spec is None or spec.loader is None or spec.name != name):
            if vars(module).get("__name__") != name:
                return None  # an alias, such as ``os.path``
            spec = ModuleSpec(name, SourceFileLoader(name, path), origin=path)
            spec.has_location = True
        return spec if isinstance(spec, ModuleSpec) and self._is_own(spec) else None

    def _is_own(self, spec: ModuleSpec) -> bool:
        paths = [spec.origin] if spec.origin else list(spec.submodule_search_locations or ())
        if _is_within(spec.name, self._shared) or not (spec.origin or ".py").endswith(".py"):
            return False
        return spec.name.partition(".")[0] in self._packages or not all(
            map(self._is_in_library, paths)
        )

    def _is_in_library(self, path: str) -> bool:
        resolved = Path(path).resolve()
        return any(
            each in self._library_paths or each.name in ("site-packages", "dist-packages")
            for each in (resolved, *resolved.parents)
        )

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Copy modules during the block, and put the originals back afterwards."""
        sys.meta_path.insert(0, self)
        try:
            yield
        finally:
            self.activate(self.originals)
            sys.meta_path.remove(self)

    def activate(self, modules: Modules) -> None:
        """Make ``modules`` those that imports find. An empty dictionary starts a new process."""
        while self._imported:
            if (name := self._imported.pop()) in sys.modules:  # unless its import has failed
                self._active[name] = sys.modules[name]
        if modules is not self._active:
            for name in self._active:
                sys.modules.pop(name, None)
            sys.modules.update(modules)
            self._active = modules
            # Django caches its URL resolver, which would serve one copy of the views to everyone.
            if clear := getattr(sys.modules.get("django.urls"), "clear_url_caches", None):
                clear()

    # --- the import system calls these ---

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Return a spec whose loader makes a copy, or None for a library."""
        if name not in self._specs:
            finders = (each for each in sys.meta_path if each is not self)
            spec = next(
                filter(None, (each.find_spec(name, path, target) for each in finders)), None
            )
            if spec is None or not self._is_own(spec):
                return spec
            self._specs[name] = spec
        spec = copy.copy(self._specs[name])
        if not spec.origin:
            spec = _package_spec(name, spec.submodule_search_locations or ())
        spec.loader = self
        self._imported.append(name)
        return spec

    def exec_module(self, module: ModuleType) -> None:
        """Run a module's code."""
        name, spec = module.__name__, module.__spec__
        assert spec is not None
        loader: Any = self._specs[name].loader
        module.__loader__ = spec.loader = loader  # ``importlib.resources`` asks it for files
        for shared in self._shared:
            if shared.rpartition(".")[0] == name:
                setattr(module, shared.rpartition(".")[2], sys.modules[shared])
        if name == "__main__":
            module.__name__, sys.modules[_MAIN_ALIAS] = _MAIN_ALIAS, module
            self._imported.append(_MAIN_ALIAS)
        if type(loader) is SourceFileLoader:
            if name not in self._code:
                self._code[name] = loader.get_code(name)
            exec(self._code[name] or "", vars(module))  # noqa: S102 - this is an import
        elif spec.origin:
            loader.exec_module(module)  # such as pytest's, which rewrites assertions


def _list_installed_elsewhere(library_paths: Collection[Path]) -> set[Path]:
    """Return the packages that pip has put into other directories, as ``--target`` does."""
    directories = {Path(each).resolve() for each in sys.path}.difference(library_paths)
    return {
        directory / line.partition(",")[0].partition("/")[0]
        for directory in directories
        for record in directory.glob("*.dist-info/RECORD")
        for line in record.read_text("utf-8").splitlines()
        if line
    }


def _package_spec(name: str, paths: Any) -> ModuleSpec:
    spec = ModuleSpec(name, None, is_package=True)
    spec.submodule_search_locations = list(paths)
    return spec


def _loaded_modules() -> list[tuple[str, ModuleType]]:
    return [(name, each) for name, each in sys.modules.copy().items() if type(each) is ModuleType]


def _is_within(name: str, packages: Collection[str]) -> bool:
    return any(name == each or name.startswith(f"{each}.") for each in packages)


def _imports_paxos(module: ModuleType) -> bool:
    for value in list(vars(module).values()):
        if type(value) is ModuleType:
            name = vars(value).get("__name__")
        elif type(value) in (FunctionType, type):
            name = value.__module__
        else:
            continue
        if isinstance(name, str) and name.partition(".")[0] == "paxos":
            return True
    return False

"""A build hook that adds a type stub to the wheel for each old import path."""

import runpy
import tempfile
from pathlib import Path

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class AliasStubs(BuildHookInterface):
    def initialize(self, version, build_data):
        if version == "editable":
            return  # stubs in site-packages would hide the source tree from type checkers
        self._stubs = tempfile.TemporaryDirectory()
        aliases = runpy.run_path(str(Path(self.root, "paxos", "_compat.py")))["ALIASES"]
        for old, new in aliases.items():
            stub = Path(self._stubs.name, f"{old}.pyi")
            stub.write_text(f"from {new} import *\n")
            build_data["force_include"][str(stub)] = old.replace(".", "/") + ".pyi"

    def finalize(self, version, build_data, artifact_path):
        if version != "editable":
            self._stubs.cleanup()

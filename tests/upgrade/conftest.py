"""The recorded releases, each unpacked and compiled once for all tests."""

from __future__ import annotations

import compileall
from collections.abc import Callable
from functools import cache
from pathlib import Path

import pytest

from tests.golden import release
from tests.upgrade.upgrade_steps import copy_with_edits


@pytest.fixture(scope="session")
def unpacked(tmp_path_factory: pytest.TempPathFactory) -> Callable[[release.Release], Path]:
    """Return a function that gives the module path entry of a release."""

    @cache
    def unpack(recorded: release.Release) -> Path:
        directory = recorded.unpack(tmp_path_factory.mktemp("release"))
        assert compileall.compile_dir(directory, quiet=2)
        return directory

    return unpack


@pytest.fixture(scope="session")
def release_before(unpacked: Callable[[release.Release], Path]) -> Path:
    """Return the module path entry of 0.2.0, the oldest release that can be upgraded."""
    return unpacked(release.V0_2)


@pytest.fixture(scope="session")
def released_tree(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the source of the previous release, with the edits in ``upgrade_steps.py``."""
    tree = tmp_path_factory.mktemp("released-tree")
    copy_with_edits(release.LATEST.source, tree)
    return tree

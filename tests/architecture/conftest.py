"""Cleanup of the syntax trees, whose millions of objects slow every garbage collection."""

import pytest

from tests.architecture import sources


@pytest.fixture(autouse=True)
def no_garbage_collection(gc_disabled):
    """Syntax trees have no cycles."""


def pytest_runtest_teardown(item, nextitem):
    if nextitem is None or nextitem.path.parent != item.path.parent:
        sources.parse_file.cache_clear()

"""The import benchmark, at a size where its figures mean little."""

import pytest

from benchmarks.import_table import measure
from benchmarks.peers import page


@pytest.mark.slow
def test_import_is_measured(monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(page.ROOT))
    figures = measure(1000)
    assert figures.rows == 1000
    assert figures.importer_mib > 0

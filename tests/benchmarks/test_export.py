"""The export benchmark, at a size where its figures mean little."""

import pytest

from benchmarks.export import measure
from benchmarks.peers import page


@pytest.mark.slow
def test_export_is_measured(monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(page.ROOT))
    assert measure(1000).startswith("1,000 articles: export ")

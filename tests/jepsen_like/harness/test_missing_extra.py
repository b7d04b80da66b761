"""Importing the harness without the ``test`` extra."""

import sys

import pytest

from jepsen_like import harness


def test_import_without_hypothesis_names_the_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "hypothesis", None)
    monkeypatch.delitem(sys.modules, "jepsen_like.harness.clustertest", raising=False)
    with pytest.raises(ModuleNotFoundError, match=r"hypothesis.*multipaxos\[test\]"):
        _ = harness.cluster_test

"""Helpers for tests of ``app_test``."""

import pytest

from jepsen_like.harness import PropertyViolated, app_test
from jepsen_like.harness.options import Options


def run(function, replay="", report=None, **options):
    """Run a function as an application test, by default once and without faults."""
    test = app_test(**{"examples": 1, "faults": (), **options})(function)
    test.paxos_cluster_test.options = Options(seed=1, replay=replay, report=report)
    test()
    return test.paxos_cluster_test.tally


def report_of(function, **options):
    """Return the failure report of a function."""
    with pytest.raises(PropertyViolated) as caught:
        run(function, **options)
    return str(caught.value)

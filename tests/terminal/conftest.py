"""A cluster whose data contains terminal control sequences."""

from __future__ import annotations

import pytest

from tests.cli.replicas import replicas

CONTROL_SEQUENCES = "\x1b[31mred\x1b[0m\x1b]0;title\x07 \u202egnp\u202c \x9b1m"
FORGED = "one\nshow/z = forged"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Three replicas whose keys and tasks contain terminal control sequences."""
    directory = tmp_path_factory.mktemp("shown") / "cluster"
    with replicas(directory) as running:
        running.keep_leader_stable()
        running.start(*running.nodes)
        running.leader()
        for key, value in {"a": CONTROL_SEQUENCES, "b": FORGED, "c\u202egnp": "25"}.items():
            assert running("config", "put", f"show/{key}", value).exit_code == 0
        for task in ("t-1", "t-2"):
            submitted = running("task", "submit", task, CONTROL_SEQUENCES, "--kind", "none")
            assert submitted.exit_code == 0, submitted.output
        yield running

"""Helpers for tests of the import formats."""

from __future__ import annotations

import pytest

from paxos.cli.config.import_formats import read_entries
from paxos.input.text import InputInvalid
from statemachines.edge_config.client import RequestInvalid


def import_error(text, name="", asked=None):
    with pytest.raises((InputInvalid, RequestInvalid)) as refused:
        read_entries(text, name, asked)
    return str(refused.value)

"""The export is written in pieces, which add up to one JSON document."""

import json

import pytest

from paxos.cli.config.reads import _export_text
from statemachines.edge_config.client import KeyValue
from statemachines.edge_config.format import BYTES, JSON
from statemachines.edge_config.import_export import export_document

VALUES = [(b'{"a":[1,"\\n"]}', JSON), (b"\xff", BYTES), ("é\n".encode(), BYTES), (b"{}", JSON)]


@pytest.mark.parametrize("indent", [None, 2])
@pytest.mark.parametrize("count", [0, 1, len(VALUES)])
def test_pieces_equal_the_whole_document(count, indent):
    items = [KeyValue(f"k/{n}", *each, 1, 1, 1, 0) for n, each in enumerate(VALUES[:count])]
    whole = json.dumps(export_document(items), ensure_ascii=False, indent=indent)
    assert "".join(_export_text(items, indent)) == whole + "\n"

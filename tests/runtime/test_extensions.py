"""The released attributes of ``Node`` that stand for fields of its ``extensions``."""

from unittest import mock

import pytest


@pytest.mark.usefixtures("autojump_clock")
@pytest.mark.parametrize(
    ("name", "field"), [("archiver", "archive"), ("policy", "policy"), ("edge_status", "edge")]
)
async def test_released_attribute_can_be_replaced_and_restored(memory_cluster, name, field):
    extension = mock.Mock(return_value={"mine": 1})
    extension.status.return_value = {"mine": 1}
    async with memory_cluster() as cluster:
        await cluster.start()
        node = cluster.nodes[1]
        original = getattr(node, name)
        with mock.patch.object(node, name, extension):
            assert getattr(node, name) is extension
            assert node.status()[field] == {"mine": 1}
        assert getattr(node.extensions, name) is original

"""The permissions that reveal a task log's workers."""

from __future__ import annotations

import pytest

from paxos.core.acl import AccessControlList, Grant, change
from paxos.core.state_machine import WorkerPermission


@pytest.mark.parametrize("right", ["read", "claim", "submit"])
def test_viewing_workers_is_allowed_by_read_or_claim_but_not_by_submit(right: str) -> None:
    acl = AccessControlList()
    acl.restore([change("grant", [Grant("bob", right)])])
    assert (acl.why("bob", "tasks", WorkerPermission("read")) is None) == (right == "submit")

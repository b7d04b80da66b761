"""A ``WriterPermission`` is implied by any write grant in its state machine, from its level on."""

from paxos.core.acl import AccessControlList, Grant, change
from paxos.core.state_machine import Stamp, WriterPermission


class Later(WriterPermission):
    feature = 13


def test_write_grant_implies_it_in_the_same_machine_from_its_level_on():
    acl, write = AccessControlList(), Grant("camera", "write", "config", "site-7")
    acl.apply("admin", change("grant", [Grant("admin", "administer"), write]), Stamp(1, 0, 0))
    assert acl.why("camera", "config", Later("read", "other")) == write
    assert acl.why("camera", "shop", Later("read", "other")) is None
    acl.feature = 12
    assert acl.why("camera", "config", Later("read", "other")) is None
    assert acl.why("camera", "config", WriterPermission("read", "other")) == write

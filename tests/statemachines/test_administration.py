"""Without an ACL, a command needs an administrator's role if it needs ``administer`` with one."""

from __future__ import annotations

import pytest

from paxos.core.state_machine import Ownership
from statemachines.common.quota import quota_command
from statemachines.edge_config import EdgeConfig
from statemachines.edge_config import requests as config
from statemachines.task_log import TaskLog
from statemachines.task_log import requests as tasks


@pytest.mark.parametrize(
    ("machine", "command"),
    [
        (EdgeConfig, config.put_command("a", b"1")),
        (EdgeConfig, config.compact_command(1)),
        (EdgeConfig, config.retain_command(10)),
        (EdgeConfig, quota_command(2**30, None)),
        (TaskLog, tasks.drain_command("press-7")),
        (TaskLog, tasks.retain_command(10)),
        (TaskLog, quota_command(2**30, None)),
    ],
)
def test_role_check_agrees_with_the_permissions(
    machine: type[EdgeConfig | TaskLog], command: bytes
) -> None:
    rights = {
        each.right
        for need in machine().command_needs(command)
        for each in (need.fallback if isinstance(need, Ownership) else (need,))
    }
    assert machine()._is_administration(command) == ("administer" in rights)

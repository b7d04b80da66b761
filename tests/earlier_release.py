"""Nodes in this process that write an old log, for tests of what this release does with one."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from paxos.core.config import Configurations
from paxos.core.serving.version_activation import VersionActivator
from paxos.core.serving.versions import VersionRegistry
from paxos.upgrade import levels


@contextmanager
def earlier_release() -> Iterator[None]:
    """Let nodes serve at their cluster file's feature level, and write no roster."""
    plan = VersionActivator.plan

    def plan_from_level_6(activator: VersionActivator, *arguments: Any) -> None:
        if activator._feature_level >= levels.VERSIONS:
            plan(activator, *arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Configurations, "is_outdated", lambda *_: False)
        patch.setattr(VersionRegistry, "outdated_machines", lambda _: [])
        patch.setattr(VersionActivator, "maintain_roster", lambda _: None)
        patch.setattr(VersionActivator, "plan", plan_from_level_6)
        yield

"""An embedded node and its client leave the settings of the host process alone."""

from __future__ import annotations

import gc
import logging
import os
import random
import resource
import signal
import socket
import sys
import threading
import warnings
from pathlib import Path

import pytest
import structlog

import paxos
from paxos import cluster
from paxos.testing.processes import free_base_port
from tests.client.flavors import Counter


def settings():
    return {
        "recursion limit": sys.getrecursionlimit(),
        "switch interval": sys.getswitchinterval(),
        "hooks": (sys.excepthook, sys.unraisablehook, threading.excepthook),
        "module path": list(sys.path),
        "gc": (gc.isenabled(), gc.get_threshold()),
        "signals": {number: signal.getsignal(number) for number in signal.valid_signals()},
        "logging": (logging.root.level, list(logging.root.handlers), logging.getLoggerClass()),
        "structlog": (structlog.is_configured(), structlog.get_config()),
        "warnings": list(warnings.filters),
        "environment": dict(os.environ),
        "directory": Path.cwd(),
        "random": random.getstate(),
        "socket timeout": socket.getdefaulttimeout(),
        "open files": resource.getrlimit(resource.RLIMIT_NOFILE),
    }


class Observer(Counter):
    def apply(self, command, at):
        self.seen = settings()
        return b""


@pytest.mark.slow
def test_node_changes_no_process_wide_setting_even_during_apply(tmp_path):
    before, machine = settings(), Observer()
    frozen = gc.get_freeze_count()
    made = cluster.bootstrap_cluster(
        tmp_path, replicas=1, machines={"m": "app:machine"}, base_port=free_base_port(1)
    )
    with (
        paxos.blocking.open_node(made, 1, machines={"m": machine}),
        paxos.blocking.open_client(made) as client,
    ):
        client.submit("m", b"")
    assert machine.seen == before
    assert settings() == before
    assert gc.get_freeze_count() <= frozen  # it falls whenever a frozen object is freed
    assert bool(gc.get_freeze_count()) == bool(frozen)

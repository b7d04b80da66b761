"""A proxy is refused if a node would run it without its timers, permissions or versions."""

import pytest

from paxos.cluster.machines import MachineInvalid, call_factory
from statemachines.edge_config import EdgeConfig
from tests.formation import audit


class Proxy:
    def __init__(self, inner):
        self.inner = inner

    def __getattr__(self, name):
        return getattr(self.inner, name)


class Plain:
    apply = query = snapshot = restore = print


@pytest.mark.parametrize(
    ("inner", "members"),
    [
        (EdgeConfig, "due, pass_time, command_needs, query_needs, skip_numbers"),
        (audit.machine, "machine_version"),
    ],
)
def test_proxy_that_hides_optional_methods_is_refused(inner, members):
    with pytest.raises(MachineInvalid, match=rf"'m' \(Proxy\) forwards .*{members}.* __getattr__"):
        call_factory("m", lambda: Proxy(inner()))


def test_proxy_of_a_machine_without_optional_methods_is_accepted():
    proxy = Proxy(Plain())
    assert call_factory("m", lambda: proxy) is proxy


def test_proxy_that_defines_the_optional_methods_is_accepted():
    class Clock(Plain):
        due = pass_time = print

    class ClockProxy(Proxy):
        due = pass_time = print

    proxy = ClockProxy(Clock())
    assert call_factory("m", lambda: proxy) is proxy

"""The six edits, under the real reloaders of uvicorn, Flask and Django."""

import sys
import time

import pytest

from paxos.testing.processes import free_base_port
from tests.development.servers import SERVERS, Server
from tests.development.shop_source import EDITS, SHOP, edit
from tests.waiting import wait_until

pytestmark = pytest.mark.slow


def start(name, directory, **options):
    port = free_base_port(2)
    return Server(name, sys.executable, directory, SHOP, (port, port + 1), **options)


def save(server, source, condition):
    """Save the shop until the condition holds: a reloader misses a save before its first scan."""
    server.shop.write_text(source)
    saved_at = time.monotonic()

    def check():
        nonlocal saved_at
        result = condition()
        # By time, not by polls: without a worker, the reloader's socket makes each poll time out.
        if not result and time.monotonic() > saved_at + 10:
            server.shop.touch()
            saved_at = time.monotonic()
        return result

    return wait_until(check, server.log.read_text)


@pytest.mark.parametrize("name", SERVERS)
def test_server_after_each_edit_serves_and_keeps_the_data_unless_renamed(name, tmp_path):
    with start(name, tmp_path) as server:
        wait_until(server.request, server.log.read_text)
        source = SHOP
        for what, pairs in EDITS.items():
            before = wait_until(lambda: server.request("POST"), server.log.read_text)
            source = edit(source, *pairs)
            after = save(server, source, lambda before=before: server.response_after(before))
            assert before["cents"][0] == 900
            assert after["cents"] == ([] if what == "rename" else before["cents"]), what
        assert before["cents"][1:] == [1200] * 5
    (line,) = (each for each in server.log.read_text().splitlines() if "moved aside" in each)
    assert "state.stock was removed or renamed" in line


def test_flask_before_any_edit_hosts_in_the_serving_process(tmp_path):
    with start("app.run", tmp_path) as server:
        wait_until(lambda: server.request(path="/host") == [True], server.log.read_text)


def test_uvicorn_after_a_syntax_error_and_its_fix_keeps_the_data(tmp_path):
    with start("uvicorn", tmp_path) as server:
        wait_until(server.request, server.log.read_text)
        before = server.request("POST")
        save(server, SHOP + "def (", lambda: "SyntaxError" in server.log.read_text())
        assert save(server, SHOP, lambda: server.response_after(before))["cents"] == [900]


def test_uvicorn_outside_the_mode_prints_a_short_refusal_that_names_it(tmp_path):
    with start("uvicorn", tmp_path, dev=False) as server:
        wait_until(server.request, server.log.read_text)
        server.request("POST")
        source = edit(SHOP, *EDITS["price"])
        save(server, source, lambda: "startup failed" in server.log.read_text())
    trace = server.log.read_text().partition("Traceback")[2].partition("startup failed")[0]
    assert "PAXOS_DEV=1" in trace
    assert "trio" not in trace
    assert len(trace.splitlines()) < 40

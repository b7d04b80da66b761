"""``paxos edge queue`` without an edge to answer it."""

from click.testing import CliRunner

from paxos.cli.cluster import edge_queue
from paxos.cli.exits import Exit
from paxos.testing.processes import free_base_port


def test_unreachable_edge_gets_advice_about_its_url_and_tls(monkeypatch):
    monkeypatch.setattr(edge_queue, "TIMEOUT_S", 0.1)
    arguments = ["--endpoints", f"tcp://127.0.0.1:{free_base_port(1)}"]
    error = CliRunner().invoke(edge_queue.queue, arguments, standalone_mode=False).exception
    assert error.exit_code is Exit.UNREACHABLE
    assert "--listen" in error.hint
    assert "PAXOS_TLS_CERT" in error.hint

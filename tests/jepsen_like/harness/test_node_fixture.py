"""The fixture ``paxos_node``, in a user's pytest run whose shell points at another cluster."""

import os
import subprocess
import sys

import pytest

TESTS = """
import os, subprocess, sys
from contextlib import asynccontextmanager
import pytest

SHELL = {name: value for name, value in os.environ.items() if name.startswith("PAXOS_")}

def assert_untouched():
    assert SHELL and SHELL == {n: v for n, v in os.environ.items() if n.startswith("PAXOS_")}

def test_before():
    assert_untouched()
    assert not {"trio", "msgpack", "hypothesis"} & set(sys.modules)

def serve(open_client):
    from fastapi import FastAPI
    from fastapi.testclient import TestClient

    @asynccontextmanager
    async def lifespan(app):
        async with open_client() as opened:
            app.state.counter = getattr(opened, "client", opened).counter("visits")
            yield

    app = FastAPI(lifespan=lifespan)

    @app.get("/")
    async def visit():
        return await app.state.counter.add()

    return TestClient(app)

@pytest.mark.parametrize("shared", [False, True])
def test_embedded(paxos_node, shared):
    import paxos
    for expected in (1, 2):  # a restart within one test keeps the data
        with serve(lambda: paxos.open_node(builtins=True, shared=shared)) as web:
            assert web.get("/").json() == expected

def test_client(paxos_node):
    import paxos
    paxos_node.start()
    with serve(paxos.open_client) as web:
        assert web.get("/").json() == 1

def test_blocking_and_child_process(paxos_node):
    import paxos
    with paxos.blocking.open_node(builtins=True) as node:
        program = "import paxos; paxos.blocking.open_client().counter('visits').add()"
        subprocess.run([sys.executable, "-c", program], check=True)
        assert node.client.counter("visits").add() == 2

def test_dotenv_file_cannot_redirect_the_client(paxos_node):
    import io, dotenv, paxos
    node = paxos_node.start()
    dotenv.load_dotenv(stream=io.StringIO("PAXOS_PEERS=memory://real\\nPAXOS_CONFIG=real.toml"))
    assert "real" not in os.environ["PAXOS_PEERS"] + os.environ["PAXOS_CONFIG"]
    with paxos.blocking.open_client() as client:
        assert client.counter("visits").add() == node.client.counter("visits").add() - 1

@pytest.mark.parametrize("dev", [None, False])
def test_dotenv_file_cannot_give_the_node_an_archive_or_tls(paxos_node, tmp_path, dev):
    import io, dotenv, paxos
    names = "ARCHIVE RESTORE CLUSTER LISTEN HTTP TOKEN TLS_CERT TLS_KEY TLS_CA TLS_REVOKED".split()
    dotenv.load_dotenv(stream=io.StringIO("".join(f"PAXOS_{n}={tmp_path}/a\\n" for n in names)))
    with paxos.blocking.open_node(builtins=True, dev=dev), paxos.blocking.open_client() as client:
        assert client.counter("visits").add() == 1
    assert not (tmp_path / "a").exists()

@pytest.mark.parametrize("shared", [False, True])
def test_seeded_node_of_a_factory_is_left_open(paxos_node, shared):
    import paxos
    with paxos_node.start() as node:
        node.client.counter("visits").add()
    LEFT_OPEN.append(paxos.blocking.open_node(builtins=True, shared=shared))
    LEFT_OPEN.append(client := paxos.blocking.open_client())
    assert client.counter("visits").add() == 2

LEFT_OPEN = []

def test_after():
    import threading
    assert_untouched()
    for thread in threading.enumerate():
        if thread.name.startswith("paxos"):
            thread.join(60)
            assert not thread.is_alive()
"""


@pytest.mark.slow
def test_each_test_that_asks_gets_an_empty_node_and_the_others_notice_nothing(tmp_path):
    (tmp_path / "test_user.py").write_text(TESTS)
    shell = {
        "PAXOS_DATA": str(tmp_path / "production"),
        "PAXOS_PEERS": "tcp://127.0.0.1:1,tcp://127.0.0.1:2",
        "PAXOS_CONFIG": str(tmp_path / "cluster.toml"),
        "PAXOS_ARCHIVE": str(tmp_path / "archive"),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",  # other plugins may import trio
    }
    options = ["-q", "-p", "jepsen_like.harness.plugin", "-p", "no:cacheprovider"]
    result = subprocess.run(
        [sys.executable, "-B", "-m", "pytest", *options],
        cwd=tmp_path,
        env=os.environ | shell,
        capture_output=True,
        text=True,
        check=False,
    )
    assert "11 passed" in result.stdout, result.stdout + result.stderr
    assert os.listdir(tmp_path) == ["test_user.py"]

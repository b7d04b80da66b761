"""What a program sees on standard error if it has not configured logging."""

import os
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack

import pytest

import paxos
from paxos.cluster.machines import load_machines
from tests.waiting import wait_until

pytestmark = pytest.mark.slow


def stderr_of(program, directory):
    done = subprocess.run(
        [sys.executable, "-c", program], cwd=directory, capture_output=True, text=True, check=True
    )
    return done.stderr


WARNINGS = """
import logging
from paxos.logging import last_resort
from paxos.logging.setup import logger
for minute in range(2):
    last_resort.monotonic = lambda: 60 * minute
    for n in range(20):
        logger(node=1).warning("timer fails", code="timer_failed", why=n)
        logger(node=1).warning("cannot connect to peer", code="peer_unreachable")
for seconds in (0.1, 1.5):
    logger(node=1).warning(f"slow for {seconds}", code="slow_command", for_s=seconds)
logging.getLogger("paxos").warning("a guess")
"""


def test_warnings_appear_with_limited_repeats_and_without_those_of_a_failover(tmp_path):
    events = [line.partition(":")[0] for line in stderr_of(WARNINGS, tmp_path).splitlines()]
    assert events == ["timer fails"] * 10 + ["slow for 1.5", "a guess"]


@pytest.mark.parametrize("name", ["statemachines.py", "transports/__init__.py"])
def test_module_that_hides_one_of_our_packages_is_named(tmp_path, name):
    assert stderr_of("import paxos", tmp_path) == ""
    (tmp_path / name).parent.mkdir(exist_ok=True)
    (tmp_path / name).touch()
    assert f"{name} hides the package" in stderr_of("import paxos", tmp_path)


def test_machine_in_a_module_with_the_name_of_our_package_is_explained():
    with pytest.raises(paxos.MachineInvalid, match=r"rename your statemachines\.py"):
        load_machines({"bank": "statemachines:machine"})


UWSGI = shutil.which("pyuwsgi", path=os.path.dirname(sys.executable))
WSGI = """
import os, paxos, uwsgi
node = paxos.blocking.open_node(data="data", shared=True)
print("opened", flush=True)
def application(environ, respond): ...
def write():
    node.client.config.put("pid", os.getpid())
    print("written", flush=True)
if uwsgi.worker_id():
    write()
uwsgi.post_fork_hook = write
"""


@pytest.mark.skipif(not UWSGI, reason="needs pyuwsgi: the extra dev has it, on Linux")
@pytest.mark.parametrize("options", [[], ["--lazy-apps"]])
def test_real_uwsgi_serves_or_its_missing_option_is_named(tmp_path, free_ports, options):
    (tmp_path / "wsgi.py").write_text(WSGI)
    words = f"--socket 127.0.0.1:{free_ports[0]} --master -p 2 --enable-threads --module wsgi"
    variables = {
        "PYTHONPATH": os.pathsep.join(sys.path),
        "PAXOS_URL": f"tcp://127.0.0.1:{free_ports[1]}",
    }
    with (
        (log := tmp_path / "log").open("w") as output,
        subprocess.Popen(
            [UWSGI, *words.split(), *options],
            cwd=tmp_path,
            env=os.environ | variables,
            stdout=output,
            stderr=output,
            start_new_session=True,
        ) as server,
    ):
        try:
            wait_until(
                lambda: ("written" if options else "opened") in log.read_text(), log.read_text
            )
        finally:
            os.killpg(server.pid, signal.SIGKILL)
    assert log.read_text().count("start uWSGI with --lazy-apps") == (not options)


FORK_HOOKS = """
import sys, types
from paxos.support.platforms import check_platform
options = {"py-call-uwsgi-fork-hooks": True}
sys.modules["uwsgi"] = types.SimpleNamespace(worker_id=lambda: 0, opt=options)
check_platform()
"""


def test_fork_hooks_of_a_newer_uwsgi_need_no_warning(tmp_path):
    assert stderr_of(FORK_HOOKS, tmp_path) == ""


SERVICE = """
import sys, paxos
with paxos.blocking.open_node() as node:
    for line in sys.stdin:
        node.client.config.put("line", line)
        print(node.is_leader, flush=True)
"""


def test_failover_and_rolling_restart_print_nothing(tmp_path, free_ports):
    urls = [f"tcp://127.0.0.1:{port}" for port in free_ports[:3]]
    log = tmp_path / "log"

    def start(n):
        variables = {"PAXOS_DATA": str(n), "PAXOS_URL": urls[n], "PAXOS_PEERS": ",".join(urls)}
        process = subprocess.Popen(
            [sys.executable, "-c", SERVICE],
            cwd=tmp_path,
            env=os.environ | variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=stack.enter_context(log.open("a")),
            text=True,
        )
        stack.callback(stack.enter_context(process).kill)
        return process

    def write(process):
        print(file=process.stdin, flush=True)
        line = process.stdout.readline()
        assert line, log.read_text()
        return line == "True\n"

    with ExitStack() as stack:
        nodes = [start(n) for n in range(3)]
        leader = list(map(write, nodes)).index(True)
        log.write_text("")  # the first node may have said that it waits for its peers
        nodes[leader].kill()
        for n in (leader, 0, 1, 2):
            nodes[n].communicate()
            write(nodes[n - 1])
            nodes[n] = start(n)
            write(nodes[n])
        assert log.read_text() == ""

"""A process that has imported what a node needs, and forks nodes on request.

``tests/forks.py`` starts it as a script and is its only client. It must import nothing from
``tests``, because it also serves the recorded releases.
"""

import gc
import importlib
import json
import os
import runpy
import socket
import sys
from contextlib import suppress

PRELOADED = (
    "paxos.cli.cluster.serve",
    "paxos.cli.cluster.edge",
    "paxos.cluster.code_checks",
    "paxos.cluster.startup",
    "paxos.peer_node",
    "paxos.storage.segments",
    "statemachines.edge_config.machine",
    "statemachines.task_log.machine",
)
REQUEST_BYTES_MAX = 1024 * 1024


def preload():
    gc.disable()
    for module in PRELOADED:
        with suppress(ModuleNotFoundError):  # an earlier release has other modules
            importlib.import_module(module)
    gc.freeze()  # a collection in a node would copy every page that it visits
    gc.enable()


def serve(client):
    """Serve until the client is gone, and return None. In a forked node, return its request."""
    while True:
        message, streams, _, _ = socket.recv_fds(client, REQUEST_BYTES_MAX, 3)
        if not message:
            return None
        pid_reader, pid_writer = os.pipe()
        if (parent := os.fork()) == 0:
            # This parent exits at once, so that the client adopts the node.
            if os.fork():
                os._exit(0)
            client.close()
            request = json.loads(message)
            become(request, streams)
            os.write(pid_writer, b"%d" % os.getpid())
            os.close(pid_writer)
            os.close(pid_reader)
            return request
        for descriptor in (*streams, pid_writer):
            os.close(descriptor)
        os.waitpid(parent, 0)
        with open(pid_reader, "rb") as pid:
            client.send(pid.read() or b"0")


def become(request, streams):
    """Give this process the surroundings that ``subprocess.Popen`` would have given it."""
    for number, descriptor in enumerate(streams):
        os.dup2(descriptor, number)
        os.close(descriptor)
    if request["start_new_session"]:
        os.setsid()
    if request["process_group"] >= 0:
        os.setpgid(0, request["process_group"])
    os.chdir(request["cwd"])
    os.environ.clear()
    os.environ.update(request["env"])
    if not sys.flags.safe_path:
        sys.path.insert(0, os.getcwd())  # as ``python -m`` does
    importlib.invalidate_caches()


if __name__ == "__main__":
    if not sys.flags.safe_path:
        # The tree that is being tested, which may not be the one that is installed.
        sys.path[0] = os.path.dirname(sys.path[0])
    preload()
    try:
        request = serve(socket.socket(fileno=int(sys.argv[1])))
    except ConnectionError:  # the client was killed during a request
        request = None
    if request:
        module, *arguments = request["args"]
        sys.argv[1:] = arguments
        runpy.run_module(module, run_name="__main__", alter_sys=True)

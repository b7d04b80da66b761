"""The development servers of three web frameworks, running the shop as the manual recommends."""

import json
import os
import signal
from http.client import HTTPConnection, HTTPException

from benchmarks.support.processes import spawn

_OPEN = """
import paxos
from shop import machine

options = {"builtins": True, "shared": True, "exit_on_failure": True}
node = paxos.blocking.open_node(machines={"shop": machine}, **options)
"""

_WSGI = f"""
from django.core.wsgi import get_wsgi_application

application = get_wsgi_application()
{_OPEN}"""

_SETTINGS = """
DEBUG = True
SECRET_KEY = "x"
ROOT_URLCONF = "app"
WSGI_APPLICATION = "wsgi.application"
"""

_HANDLER = """
import os

from shop import Buy, Orders, Restock

import paxos
from paxos import typed


def handle(is_post):
    if is_post:
        shop.submit(Restock("lamp", 1))
        shop.submit(Buy("ann@example.org", "lamp"))
    return {"pid": os.getpid(), "cents": [order.cents for order in shop.read(Orders())]}
"""

_FASTAPI = """
import os
from contextlib import asynccontextmanager

from fastapi import FastAPI, Request
from shop import Buy, Orders, Restock, machine

import paxos
from paxos import typed


@asynccontextmanager
async def lifespan(app):
    options = {"builtins": True, "shared": True, "exit_on_failure": True}
    async with paxos.open_node(machines={"shop": machine}, **options) as node:
        app.state.shop = typed.Client(node.client, "shop")
        yield


app = FastAPI(lifespan=lifespan)


@app.api_route("/", methods=["GET", "POST"])
async def handle(request: Request):
    shop = app.state.shop
    if request.method == "POST":
        await shop.submit(Restock("lamp", 1))
        await shop.submit(Buy("ann@example.org", "lamp"))
    return {"pid": os.getpid(), "cents": [order.cents for order in await shop.read(Orders())]}
"""

_FLASK = f"""
import sys

from flask import Flask, request
{_HANDLER}
{_OPEN}
shop = typed.BlockingClient(node.client, "shop")
app = Flask(__name__)
app.add_url_rule("/host", "host", lambda: [node.is_leader])
app.add_url_rule("/", "shop", lambda: handle(request.method == "POST"), methods=["GET", "POST"])

if __name__ == "__main__":
    app.run(debug=True, port=int(sys.argv[1]))
"""

_DJANGO = f"""
from django.http import JsonResponse
from django.urls import path
{_HANDLER}

shop = typed.BlockingClient(paxos.blocking.open_client(), "shop")
urlpatterns = [path("", lambda request: JsonResponse(handle(request.method == "POST")))]
"""

SERVERS = {
    "uvicorn": (_FASTAPI, "uvicorn app:app --reload --port {port}"),
    "flask": (_FLASK, "flask --app app run --debug --port {port}"),
    "app.run": (_FLASK, "app {port}"),
    "django": (_DJANGO, "django runserver --settings settings 127.0.0.1:{port}"),
}


class Server:
    """A development server with its reloader, in a process group of its own."""

    def __init__(self, name, python, directory, shop, ports, *, dev=True):
        app, command = SERVERS[name]
        self.shop, self.log, self._port = directory / "shop.py", directory / "log", ports[0]
        self.shop.write_text(shop)
        (directory / "app.py").write_text(app)
        (directory / "wsgi.py").write_text(_WSGI)
        (directory / "settings.py").write_text(_SETTINGS)
        environment = {
            **os.environ,
            "PAXOS_DEV": str(int(dev)),
            "PAXOS_DATA": "data",
            "PAXOS_PEERS": f"tcp://127.0.0.1:{ports[1]}",
            "PAXOS_URL": f"tcp://127.0.0.1:{ports[1]}",
        }
        self._process = spawn(
            [python, "-m", *command.format(port=self._port).split()],
            self.log,
            cwd=directory,
            env=environment,
            start_new_session=True,
        )

    def request(self, method="GET", path="/"):
        """Return the response, or None while the server is down or fails."""
        connection = HTTPConnection("127.0.0.1", self._port, timeout=10)
        try:
            connection.request(method, path)
            response = connection.getresponse()
            return json.load(response) if response.status == 200 else None
        except OSError, HTTPException:
            return None
        finally:
            connection.close()

    def response_after(self, previous):
        """Return the response of another process than the one that gave ``previous``, or None."""
        response = self.request()
        return response if response and response["pid"] != previous["pid"] else None

    def __enter__(self):
        return self

    def __exit__(self, *_):
        os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()

"""One small service in FastAPI, Flask and Django, set up as docs/develop/embedding.md shows.

``get_client`` returns the client of one instance.
"""

import socket
import threading
from contextlib import contextmanager

import paxos
from tests.waiting import wait_until

MAX_AGE_S = 600
"""Longer than any test, so that only a bookmark can make a paused replica catch up."""

BURST_PAGE = """<body><script>
(async () => {
    const parameters = new URLSearchParams(location.search);
    const put = value => fetch(`/values/ann?value=${value}`, {method: "PUT"});
    await Promise.all([...Array(20).keys()].map(put));
    await put(777);
    const response = await fetch(parameters.get("next"), {credentials: "include"});
    document.body.textContent = await response.text();
})();
</script>"""


@contextmanager
def serve_asgi(app, portal):
    import uvicorn

    server = uvicorn.Server(uvicorn.Config(app, lifespan="off", log_config=None, ws="none"))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        serving = portal.start_task_soon(server.serve, [listener])
        wait_until(lambda: server.started)
        try:
            yield f"http://127.0.0.1:{listener.getsockname()[1]}"
        finally:
            server.should_exit = True
            serving.result()


@contextmanager
def serve_wsgi(app):
    from werkzeug.serving import make_server

    server = make_server("127.0.0.1", 0, app, threaded=True)
    serving = threading.Thread(target=server.serve_forever, args=[0.02])
    serving.start()
    try:
        yield f"http://127.0.0.1:{server.port}"
    finally:
        server.shutdown()
        serving.join()
        server.server_close()


def fastapi_app(get_client, has_bookmarks, on_read=lambda request: None):
    from fastapi import FastAPI, Request
    from fastapi.middleware.cors import CORSMiddleware
    from fastapi.responses import HTMLResponse, JSONResponse

    app = FastAPI()
    app.add_middleware(CORSMiddleware, allow_origin_regex=".*", allow_credentials=True)
    if has_bookmarks:
        app.add_middleware(paxos.web.Bookmarks)

    @app.exception_handler(paxos.PaxosError)
    async def explain(request, error):
        return JSONResponse(*paxos.web.error_response(error))

    @app.put("/values/{key}")
    async def write(key: str, value: int):
        await get_client().config.put(key, value)

    @app.get("/values/{key}")
    async def read(key: str, request: Request):
        on_read(request)
        return {"value": (await get_client().config.get(key, max_age=MAX_AGE_S)).value}

    app.get("/burst")(lambda: HTMLResponse(BURST_PAGE))
    return app


def flask_app(get_client, has_bookmarks):
    from flask import Flask, request

    app = Flask(__name__)
    if has_bookmarks:
        app.wsgi_app = paxos.web.WSGIBookmarks(app.wsgi_app)
    app.register_error_handler(paxos.PaxosError, paxos.web.error_response)

    @app.put("/values/<key>")
    def write(key):
        get_client().config.put(key, int(request.args["value"]))
        return {}

    @app.get("/values/<key>")
    def read(key):
        return {"value": get_client().config.get(key, max_age=MAX_AGE_S).value}

    return app


# Django's settings and routes belong to the process, so each request carries its instance's client.

urlpatterns = []


def django_errors(get_response):
    from django.http import JsonResponse
    from django.utils.deprecation import MiddlewareMixin

    class PaxosErrors(MiddlewareMixin):
        def process_exception(self, request, error):
            if isinstance(error, paxos.PaxosError | paxos.RequestInvalid | TimeoutError):
                body, status = paxos.web.error_response(error)
                return JsonResponse(body, status=status)

    return PaxosErrors(get_response)


def _set_up_django():
    from django.conf import settings
    from django.http import JsonResponse
    from django.urls import path

    def values(request, key):  # under ASGI, Django runs this in a thread
        config = getattr(request, "scope", request.META)["get_client"]().config
        if request.method == "PUT":
            config.put(key, int(request.GET["value"]))
        return JsonResponse({"value": config.get(key, max_age=MAX_AGE_S).value})

    if not settings.configured:
        settings.configure(
            ROOT_URLCONF=__name__,
            ALLOWED_HOSTS=["*"],
            MIDDLEWARE=[f"{__name__}.django_errors"],
            LOGGING_CONFIG=None,
            TIME_ZONE=None,  # any other value changes the time zone of the process
            USE_TZ=False,
        )
        urlpatterns.append(path("values/<key>", values))


def django_wsgi_app(get_client, has_bookmarks):
    from django.core.wsgi import get_wsgi_application

    _set_up_django()
    app = get_wsgi_application()
    if has_bookmarks:
        app = paxos.web.WSGIBookmarks(app)
    return lambda environ, start: app(environ | {"get_client": get_client}, start)


def django_asgi_app(get_client, has_bookmarks):
    from django.core.asgi import get_asgi_application

    _set_up_django()
    app = get_asgi_application()
    if has_bookmarks:
        app = paxos.web.Bookmarks(app)

    async def with_client(scope, receive, send):
        await app(scope | {"get_client": get_client}, receive, send)

    return with_client

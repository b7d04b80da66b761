"""A Flask application whose settings live in a cluster: flask --app web_flask run"""

from typing import Any

from flask import Flask, abort, request

import paxos


def create_app() -> Flask:
    # All threads share one client. Forked workers reconnect automatically.
    config = paxos.blocking.open_client().config
    app = Flask(__name__)
    # Reads with max_age then include the user's own writes.
    app.wsgi_app = paxos.web.WSGIBookmarks(app.wsgi_app)  # type: ignore[method-assign]
    for kind in (paxos.PaxosError, paxos.RequestInvalid, TimeoutError):
        app.register_error_handler(kind, paxos.web.error_response)

    @app.get("/settings/<path:key>")
    def read(key: str) -> dict[str, Any]:
        entry = config.get(key, max_age=1)
        if not entry.mod_revision:
            abort(404, f"{key} does not exist")
        return {"value": entry.value, "changed": entry.mod_revision}

    @app.put("/settings/<path:key>")
    def write(key: str) -> dict[str, Any]:
        done = config.compare_and_set(key, int(request.args["changed"]), request.json)
        if not done.succeeded:
            abort(409, f"{key} was changed by another client")
        return {"changed": done.revision}

    return app

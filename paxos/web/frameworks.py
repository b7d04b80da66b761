"""The placement of the middleware in front of all others, in Starlette, FastAPI and Flask.

These frameworks put each later middleware in front of the earlier ones. There it would run without
the bookmark, and so could miss the user's write. No framework is imported here.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import suppress
from typing import Any

_COVERED = "_has_paxos_bookmarks"


def cover_starlette(app: Any, instance: object, wrap: Callable[[Any], object]) -> bool:
    """Wrap the whole middleware stack of ``app``, if it is a Starlette application.

    Starlette does not tell a middleware its application before the first event, which is normally
    the start of the lifespan.

    Args:
        app: The ``app`` of the event's scope.
        instance: The middleware that has received the event.
        wrap: Its class.

    Returns:
        Whether the event has already passed other middleware of the application.
    """
    stack = getattr(app, "middleware_stack", instance)
    if stack is instance:
        return False
    if type(stack) is not wrap:
        app.middleware_stack = wrap(stack)
    return any(each.cls is not type(instance) for each in app.user_middleware[:1])


def cover_flask(wsgi_app: object, serve: Callable[[Any, Any, Any], Any]) -> None:
    """Make ``serve(next_app, environ, start_response)`` the entry of a Flask application.

    A server calls the application itself, and later middleware only replaces its ``wsgi_app``.
    Python looks up ``__call__`` in the class, so the application gets a subclass of its own.

    Args:
        wsgi_app: The application's ``wsgi_app``, perhaps inside other middleware. With any other
            WSGI application, nothing happens.
        serve: Serves a request by calling ``next_app``.
    """
    app = _find_flask(wsgi_app)
    if not callable(app) or hasattr(app, _COVERED):
        return
    base, entry = type(app), app.__call__

    def call(_: object, environ: Any, start_response: Any) -> Any:
        return serve(entry, environ, start_response)

    members = {"__call__": call, "__module__": base.__module__, "__slots__": (), _COVERED: True}
    app.__class__ = type(base.__name__, (base,), members)


def _find_flask(wsgi_app: object) -> Any:
    """Return the owner of the innermost ``wsgi_app``. Each middleware refers to the next one."""
    layers, seen = [wsgi_app], set()
    for layer in layers:
        if id(layer) in seen:
            continue
        seen.add(id(layer))
        if inspect.ismethod(layer):
            if layer.__name__ == "wsgi_app":
                return layer.__self__
            layers.append(layer.__self__)
        elif inspect.isfunction(layer):
            for cell in layer.__closure__ or ():
                with suppress(ValueError):  # the variable has no value yet
                    layers += filter(callable, [cell.cell_contents])
        elif not inspect.isclass(layer):
            layers += filter(callable, getattr(layer, "__dict__", {}).values())
    return None

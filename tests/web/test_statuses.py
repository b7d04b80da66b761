"""The HTTP response for each error."""

from contextlib import ExitStack

import httpx
import pytest
from anyio.from_thread import start_blocking_portal

import paxos
from paxos import typed
from paxos.error_texts import decode_request_error
from paxos.testing.processes import free_base_port
from paxos.web import error_response
from tests.web import services

SECRET = "tcp://10.0.0.7:7001\nline"

HIDDEN = [
    (typed.ResultPurged(SECRET, 1), 208),
    (typed.ResultNotKept(SECRET, 1), 208),
    (paxos.ResultTooLarge(f"result too large to send: the command WAS applied {SECRET}", 1), 208),
    (paxos.RequestForbidden(SECRET, 1), 403),
    (paxos.PayloadTooLarge(SECRET), 413),
    (paxos.ResultTooLarge(SECRET, 1), 500),
    (paxos.CommandCrashed(SECRET, 1), 500),
    (typed.StateError(SECRET), 500),
    (paxos.LeaseLost(SECRET), 500),
    (typed.SubmitIncomplete(1, [(None, paxos.RequestRefused(SECRET))]), 500),
    (KeyError(SECRET), 500),
    (paxos.NoQuorum(SECRET), 503),
    (paxos.ClusterReplaced(SECRET), 503),
    (paxos.NodeFailed(SECRET), 503),
    (typed.RequestNotKnown(SECRET, 1), 503),
    (decode_request_error(f"no state machine is named {SECRET}", 1), 503),
    (paxos.OutcomeUnknown(SECRET), 504),
    (TimeoutError(SECRET), 504),
]


@pytest.mark.parametrize(("error", "status"), HIDDEN, ids=lambda each: type(each).__name__)
def test_internal_text_goes_to_the_log_and_not_to_the_browser(error, status, caplog):
    body, actual = error_response(error)
    assert actual == status and list(body) == ["detail"]
    assert "10.0.0.7" not in body["detail"] and "10.0.0.7" in caplog.text
    assert "\n" not in caplog.records[0].getMessage()


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (paxos.CommandFailed("why"), 409),
        (paxos.RequestFailed("why", 1), 409),
        (typed.KeyReused("why", 1), 409),
        (paxos.RequestInvalid("why"), 422),
    ],
)
def test_rejection_keeps_its_text_and_is_not_logged(error, status, caplog):
    assert error_response(error) == ({"detail": "why"}, status)
    assert not caplog.records


@pytest.mark.slow
@pytest.mark.parametrize("framework", ["fastapi", "flask", "django_wsgi", "django_asgi"])
def test_each_framework_turns_an_unreachable_cluster_into_json_without_its_url(framework):
    url = f"tcp://127.0.0.1:{free_base_port(1)}"
    with ExitStack() as stack:
        portal = stack.enter_context(start_blocking_portal())
        if framework == "fastapi":
            opening = portal.wrap_async_context_manager(paxos.open_client(url, timeout=0.05))
        else:
            opening = paxos.blocking.open_client(url, timeout=0.05)
        client = stack.enter_context(opening)
        app = getattr(services, f"{framework}_app")(lambda: client, True)
        is_asgi = framework in ("fastapi", "django_asgi")
        server = services.serve_asgi(app, portal) if is_asgi else services.serve_wsgi(app)
        response = httpx.get(f"{stack.enter_context(server)}/values/a")
    assert response.status_code == 503
    assert "Try again" in response.json()["detail"] and "127.0.0.1" not in response.text

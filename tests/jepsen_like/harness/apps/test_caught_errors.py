"""A failed request fails the test, however the framework hides the reason."""

import asyncio
import logging
from contextlib import asynccontextmanager
from unittest import mock

import pytest
from fastapi import FastAPI, HTTPException

import paxos
from jepsen_like.harness import InsufficientCoverage, app_test
from tests.jepsen_like.harness.apps.support import report_of, run

pytestmark = pytest.mark.slow

START = {"type": "http.response.start", "status": 200}
BODY = {"type": "http.response.body"}


def serve(handle, method="GET"):
    """Return a scenario that allows any status from an application, which calls ``handle``."""

    async def app(scope, receive, send):
        if scope["type"] == "http" and scope["path"] == "/ok":
            await send(START)
            await send(BODY)
        elif scope["type"] == "http":
            await handle(send)

    async def scenario(world):
        web = await world.serve(app, instances=1)
        await web.get("/ok")
        response = await web.request(method, "/")
        assert method != "HEAD" or not response.content
        await asyncio.sleep(1)

    return scenario


def catch(make_error, status, is_logged):
    async def handle(send):
        try:
            raise make_error()
        except Exception:
            if is_logged:
                logging.getLogger("site").exception("the request has failed")
        await send(START | {"status": status})
        await send(BODY)

    return serve(handle)


def wrap_timeout():
    error = RuntimeError("the stock is unavailable")
    error.__cause__ = TimeoutError()
    return error


@pytest.mark.parametrize(("status", "is_logged"), [(500, True), (500, False), (503, True)])
def test_exception_behind_a_server_error_fails_the_test(status, is_logged):
    report = report_of(catch(lambda: KeyError("tea"), status, is_logged))
    assert "KeyError: 'tea'" in report and "raise make_error()" in report


@pytest.mark.parametrize(
    ("make_error", "status"),
    [
        (TimeoutError, 500),
        (wrap_timeout, 500),
        (lambda: paxos.CommandFailed("no stock"), 500),
        (lambda: ExceptionGroup("tasks", [TimeoutError()]), 500),
        (lambda: HTTPException(500), 500),
        (KeyError, 404),
    ],
)
def test_error_that_a_fault_or_the_application_explains_passes(make_error, status):
    assert run(catch(make_error, status, is_logged=True)).runs == 1


class CardDeclined(Exception):
    """Like the errors of most API clients, it has the status of the other service."""

    status_code = 402


@pytest.mark.parametrize("is_logged", [True, False])
def test_exception_with_another_status_than_the_response_fails_the_test(is_logged):
    assert "CardDeclined" in report_of(catch(CardDeclined, 500, is_logged))


def wrap_in_status(kind, status, cause):
    """Return a scenario whose route turns any exception into an ``HTTPException``."""

    def create_app():
        app = FastAPI()

        @app.get("/")
        async def route():
            try:
                raise kind("tea")
            except kind as error:
                if cause == "implicit":
                    raise HTTPException(status)  # noqa: B904
                raise HTTPException(status) from (error if cause == "explicit" else None)

        return app

    async def scenario(world):
        web = await world.serve(create_app, instances=1)
        await web.get("/openapi.json")
        assert (await web.get("/")).status_code == status

    return scenario


@pytest.mark.parametrize("cause", ["implicit", "explicit"])
def test_bug_that_a_route_wraps_in_the_status_500_fails_the_test(cause):
    assert "KeyError: 'tea'" in report_of(wrap_in_status(KeyError, 500, cause))


@pytest.mark.parametrize(
    ("kind", "status", "cause"),
    [(TimeoutError, 500, "implicit"), (KeyError, 500, "none"), (KeyError, 404, "explicit")],
)
def test_status_that_a_route_chooses_on_purpose_passes(kind, status, cause):
    assert run(wrap_in_status(kind, status, cause)).runs == 1


def test_exception_of_an_executor_job_that_nobody_awaits_fails_the_test():
    async def handle(send):
        asyncio.get_running_loop().run_in_executor(None, lambda: {}["tea"])
        await send(START)
        await send(BODY)

    assert "KeyError: 'tea'" in report_of(serve(handle))


def test_exception_that_a_library_logs_after_the_response_fails_the_test():
    async def handle(send):
        await send(START)
        await send(BODY)
        future = asyncio.get_running_loop().run_in_executor(None, lambda: {}["tea"])
        await asyncio.wait([future])
        context = {"message": "a background job has failed", "exception": future.exception()}
        asyncio.get_running_loop().default_exception_handler(context)

    assert "KeyError: 'tea'" in report_of(serve(handle))


@pytest.mark.parametrize(
    ("messages", "fact"),
    [
        ([], "without a complete response"),
        ([START], "without a complete response"),
        ([BODY], "http.response.start is due"),
        ([START, BODY, BODY], "the response is complete"),
        ([START, BODY | {"body": "text"}], "must be bytes"),
        ([START | {"headers": [(b"location", b"a\nb")]}, BODY], "does not allow the header"),
        ([START | {"headers": [(b"content-length", b"1")]}, BODY], "shorter"),
        ([START | {"headers": [(b"content-length", b"0")]}, BODY | {"body": b"a"}], "longer"),
        ([START | {"status": 204}, BODY | {"body": b"null"}], "the status 204 allows no body"),
        ([START | {"status": 304}, BODY | {"body": b"null"}], "the status 304 allows no body"),
        ([START | {"status": 0}, BODY], "does not allow the status 0"),
    ],
)
def test_response_that_a_real_server_refuses_fails_the_test(messages, fact):
    async def handle(send):
        for message in messages:
            await send(message)

    assert fact in report_of(serve(handle))


def fail_in_block(handle):
    """Return a scenario that allows any status under faults, from a route beside a good one."""

    def create_app():
        app = FastAPI()
        app.get("/receipt")(handle)
        return app

    async def scenario(world):
        web = await world.serve(create_app, instances=1)
        async with world.faults():
            for path in ("/openapi.json", "/receipt", "/receipt"):
                await web.get(path)

    return scenario


async def hang():
    await asyncio.Event().wait()


async def refuse():
    raise HTTPException(503)


async def time_out():
    raise TimeoutError


@pytest.mark.parametrize(("handle", "status"), [(hang, 504), (refuse, 503), (time_out, 500)])
def test_route_that_fails_even_without_faults_is_no_pass(handle, status):
    with pytest.raises(InsufficientCoverage, match=rf"GET web/receipt never[\s\S]*{status}"):
        run(fail_in_block(handle))


def test_route_that_succeeds_at_a_retry_passes():
    errors = [HTTPException(503)]

    async def handle():
        if errors:
            raise errors.pop()

    assert run(fail_in_block(handle)).runs == 1


def shut_down_with(step):
    @asynccontextmanager
    async def lifespan(_):
        async with paxos.open_node(builtins=True) as node:
            await node.client.config.put("state", "up")
            yield
            await step(node.client)

    async def scenario(world):
        web = await world.serve(lambda: FastAPI(lifespan=lifespan))
        await web.get("/openapi.json")

    return scenario


def test_exception_in_the_shutdown_fails_the_test_and_the_page_gives_its_line(tmp_path):
    async def step(_):
        raise KeyError("tea")

    assert "KeyError: 'tea'" in report_of(shut_down_with(step), report=tmp_path)
    (page,) = tmp_path.glob("*.html")
    assert f"(test_caught_errors.py, line {step.__code__.co_firstlineno + 1})" in page.read_text()


def test_shutdown_still_reaches_the_cluster():
    steps = []

    async def step(client):
        await client.config.put("state", "down")
        steps.append("saved")

    run(shut_down_with(step))
    assert steps == ["saved"]


def test_response_to_head_has_no_body():
    async def handle(send):
        await send(START | {"headers": [(b"content-length", b"3")]})
        await send(BODY | {"body": b"tea"})

    assert run(serve(handle, "HEAD")).runs == 1


@app_test(machines={}, examples=1, faults=())
@mock.patch("platform.node", return_value="mocked")
async def test_mock_reaches_the_test(world, node, tmp_path):
    async with paxos.open_client() as client:
        await client.config.put("key", 1)
    assert node() == "mocked" and tmp_path.is_dir()

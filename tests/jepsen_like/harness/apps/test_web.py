"""An ASGI application in the simulated world."""

import asyncio
import subprocess
import sys
import time
from pathlib import Path

import httpx
import pytest
from fastapi import FastAPI

from jepsen_like.harness import InsufficientCoverage
from tests.docs.pages import ROOT
from tests.jepsen_like.harness.apps.programs import service
from tests.jepsen_like.harness.apps.programs.service import app
from tests.jepsen_like.harness.apps.support import report_of, run

pytestmark = pytest.mark.slow


@pytest.mark.gate
def test_ordinary_application_runs_with_the_defaults_and_follows_the_seed():
    draws = []

    async def scenario(world):
        web = await world.serve(app)
        assert (await web.post("/deposit?cents=5")).json() == 5
        assert (await web.post("/withdraw?cents=6")).status_code == 409
        assert (await web.get("/double?number=21")).json() == 42
        draws.append([(await web.get("http://web-1/random")).json() for _ in range(2)])
        started_at = time.monotonic()
        async with web.stream("GET", "/stream") as response:
            times = [round(time.monotonic() - started_at) async for _ in response.aiter_lines()]
        assert times == [1, 2, 3]

    run(scenario)
    run(scenario)
    assert draws[0] == draws[1]
    first, second = draws[0]
    assert first[0] != second[0] and first[1] != second[1]
    assert "2030-01-01" < first[2] < second[2] < "2030-01-01T00:00:10"
    assert (first[3], second[3], service.SEEN) == (0, 1, [])


@pytest.mark.gate
def test_lock_of_a_module_does_not_exclude_other_instances():
    def withdraw_twice(instances):
        async def scenario(world):
            web = await world.serve(app, instances=instances)
            await web.post("/deposit?cents=100")
            await asyncio.gather(*(web.post("/withdraw?cents=70") for _ in range(2)))
            assert (await web.get("/balance")).json() == 30

        return scenario

    run(withdraw_twice(1), examples=3)
    assert "assert -40 == 30" in report_of(withdraw_twice(3), examples=20)


def test_kill_in_mid_request_is_a_502_and_shrinks_to_one_fault(tmp_path):
    async def scenario(world):
        web = await world.serve(app)
        async with world.faults():
            for _ in range(4):
                while (await web.post("/deposit?cents=1")).status_code >= 500:  # noqa: ASYNC110
                    await asyncio.sleep(0.5)
        assert (await web.get("/balance")).json() == 4

    report = report_of(scenario, faults=["kill"], examples=200, report=tmp_path)
    assert "Timeline (1 fault" in report and "is killed" in report and "-> 502" in report
    assert "Add(cents=1, checked=False)" in report and "differs" not in report
    assert "is killed" in (tmp_path / "scenario.html").read_text()


def test_application_calls_a_fake_service_by_its_host_name():
    async def scenario(world):
        def create_rates():
            rates = FastAPI()
            rates.get("/euro")(lambda: calls.append(world.process_name) or 1.5)
            return rates

        calls = []
        web = await world.serve(app, instances=1)
        await world.serve(create_rates, name="rates.example", instances=1)
        await web.post("/deposit?cents=1")
        assert (await web.get("/rate")).json() == 1.5
        assert calls == ["rates.example-1"]

    run(scenario)


def test_timeout_of_a_client_is_honored():
    async def scenario(world):
        web = await world.serve(app, instances=1)
        await web.post("/deposit?cents=1")
        with pytest.raises(httpx.ReadTimeout):
            await web.get("/stream", timeout=0.5)

    run(scenario)


@pytest.mark.parametrize(
    ("path", "facts"),
    [
        ("/bug", ["KeyError: 'missing'", 'return {}["missing"]']),
        ("/rate", ["real host rates.example", "name='rates.example'", "await http.get("]),
    ],
)
def test_bug_in_a_route_fails_the_test_although_the_caller_ignores_it(path, facts):
    async def scenario(world):
        await (await world.serve(app, instances=1)).get(path)

    report = report_of(scenario)
    assert [fact for fact in facts if fact not in report] == []


@pytest.mark.parametrize(
    ("make_app", "fact"),
    [
        (lambda: FastAPI(), "world.serve(create_app)"),
        (lambda: lambda shared=FastAPI(): shared, "world.serve(create_app)"),  # noqa: B008
        (lambda: lambda environ, start_response: [], "WSGI"),
        (lambda: "app:app", "needs an ASGI application"),
    ],
)
def test_what_cannot_be_served_is_refused(make_app, fact):
    async def scenario(world):
        await world.serve(make_app())

    assert fact in report_of(scenario)


def test_wrong_path_is_no_pass():
    async def scenario(world):
        await (await world.serve(app, instances=1)).get("/typo")

    with pytest.raises(InsufficientCoverage, match=r"no HTTP request succeeded.* 404"):
        run(scenario)


def test_embedded_nodes_beside_machines_are_refused():
    async def scenario(world):
        await world.serve(app)

    assert "omit machines=" in report_of(scenario, machines={})


@pytest.mark.parametrize("has_cookies", [True, False])
def test_user_keeps_bookmarks_at_chosen_instances_and_a_stale_read_is_shown(has_cookies):
    async def scenario(world):
        web = await world.serve(app)
        await web.get("http://web-3/balance")
        async with world.faults():
            for _ in range(3):
                written = await web.post("http://web-1/deposit?cents=1")
                if not has_cookies:
                    web.cookies.clear()
                read = await web.get("http://web-3/balance?max_age=30")
                assert not (written.is_success and read.is_success) or read.json() >= written.json()

    if has_cookies:
        run(scenario, faults=["partition"], examples=10)
    else:
        report = report_of(scenario, faults=["partition"], examples=10)
        assert "Balance() with max_age=30 ->" in report


def test_wrong_path_under_faults_is_no_pass_although_the_setup_succeeds():
    async def scenario(world):
        web = await world.serve(app, instances=1)
        await web.post("/deposit?cents=1")
        async with world.faults():
            await web.get("/typo")

    with pytest.raises(InsufficientCoverage, match=r"under faults.* 404"):
        run(scenario)


def test_django_is_served():
    checks = Path(service.__file__).with_name("django_checks.py")
    command = [sys.executable, "-m", "pytest", "-q", "-o", "python_functions=check_*", checks]
    output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True).stdout
    assert "3 passed in" in output, output

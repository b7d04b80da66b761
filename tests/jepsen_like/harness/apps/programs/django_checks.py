"""Django in the simulated world. Its settings are global, so these need their own process."""

import asyncio
import threading

from jepsen_like.harness.apps.plan import FAULTS
from tests.jepsen_like.harness.apps.programs.django_site import create_app
from tests.jepsen_like.harness.apps.support import report_of, run


def check_each_instance_and_run_has_its_own_views():
    async def scenario(world):
        web = await world.serve(create_app)
        answers = [(await web.get(f"http://web-{n}/visit")).json() for n in (1, 2, 1)]
        assert [(each["visits"], each["seen"]) for each in answers] == [(1, 1), (2, 1), (3, 2)]
        assert (await web.get("/attack")).status_code == 400
        assert (await web.get("/typo")).status_code == 404

    run(scenario, machines={}, examples=2)


def check_synchronous_views_wait_for_the_cluster_under_faults_and_leave_no_thread():
    async def scenario(world):
        web = await world.serve(create_app, instances=1)
        async with world.faults():
            responses = await asyncio.gather(*(web.get(f"/thread?user={name}") for name in "abc"))
        for name, each in zip("abc", responses, strict=True):
            assert each.status_code >= 500 or each.json()["user"] == name

    before = set(threading.enumerate())
    assert run(scenario, machines={}, faults=FAULTS, examples=12).effects["kill"]
    assert set(threading.enumerate()) <= before


def check_exception_in_a_view_fails_the_test_and_replays():
    async def scenario(world):
        web = await world.serve(create_app, instances=1)
        await asyncio.gather(web.get("/thread"), web.get("/visit"))
        await web.get("/bug")

    report = report_of(scenario, machines={})
    assert "KeyError: 'missing'" in report and '{}["missing"]' in report
    assert "differs" not in report

"""The files in ``examples/shop/deploy``, and the parts of ``make platforms`` that need no root."""

import re
import subprocess
import sys

import pytest
import yaml

from paxos.testing.processes import free_base_port
from tests.cli.replicas import paxos
from tests.deploy.platforms.customer import find_problem
from tests.docs.pages import ROOT

STANDALONE, SHOP = ROOT / "examples/deploy", ROOT / "examples/shop/deploy"


def test_manifest_differs_from_the_standalone_one_only_by_the_web_server():
    def load(directory):
        text = (directory / "kubernetes.yaml").read_text()
        return list(yaml.safe_load_all(text.replace("paxos", "shop")))

    (service, *documents), expected = load(SHOP), load(STANDALONE)
    pod = expected[-1]["spec"]["template"]["spec"]
    pod["terminationGracePeriodSeconds"] = 30
    (container,) = pod["containers"]
    del container["command"]
    container["image"] = "shop:1"
    container["lifecycle"] = {"preStop": {"exec": {"command": ["sleep", "3"]}}}
    container["readinessProbe"]["httpGet"] = {"path": "/ready", "port": "web"}
    container["ports"].append({"name": "web", "containerPort": 8000})
    assert documents == expected
    ports = [{"name": "web", "port": 8000}]
    assert service["spec"] == {"selector": {"app": "shop"}, "ports": ports}


def test_compose_file_has_the_settings_and_volumes_of_the_standalone_one():
    def load(directory):
        services = yaml.safe_load((directory / "compose.yaml").read_text())["services"]
        return {n: (s["environment"], s["volumes"], s["restart"]) for n, s in services.items()}

    assert load(SHOP) == load(STANDALONE)


def test_image_is_based_on_the_one_that_the_manual_builds():
    (image,) = re.findall(r"image: (\S+)", (STANDALONE / "kubernetes.yaml").read_text())
    assert f"\nFROM {image}\n" in (SHOP / "Dockerfile").read_text()
    assert f"docker build -t {image} " in (ROOT / "docs/operate/deploy.md").read_text()


PROBING_PROGRAM = """
import asyncio, httpx, paxos, sys
from app import app

async def main():
    file = sys.argv[1]
    web = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://shop")
    async with paxos.open_node(file, 1, builtins=True) as app.state.node:
        async with paxos.open_node(file, 2, builtins=True):
            await app.state.node.client.read_barrier(timeout=120)
            print((await web.get("/ready")).status_code)
        print((await web.get("/ready")).status_code)

asyncio.run(main())
"""


@pytest.mark.slow
def test_shop_is_ready_with_one_dead_peer_but_not_with_two(tmp_path):
    assert (
        paxos(
            "init", str(tmp_path / "shop"), "--replicas=3", "--base-port", str(free_base_port(3))
        ).exit_code
        == 0
    )
    command = [sys.executable, "-B", "-c", PROBING_PROGRAM, tmp_path / "shop/cluster.toml"]
    assert subprocess.check_output(command, cwd=SHOP.parent, text=True).split() == ["200", "504"]


def test_scenarios_run_exactly_the_blocks_that_the_manual_marks():
    scenarios = (ROOT / "tests/deploy/platforms/scenarios").iterdir()
    scripts = "".join(path.read_text() for path in scenarios)
    marked = re.findall(
        r"make platforms runs it as (\S+)", (ROOT / "docs/operate/deploy.md").read_text()
    )
    assert set(re.findall(r"(?:follow|\(manual) ([\w-]+)", scripts)) == set(marked)


@pytest.mark.parametrize(
    ("stored", "problem"),
    [
        ([("a", 951, 1), ("b", 950, 1)], "^$"),
        ([("a", 951, 1)], "differ"),
        ([("a", 951, 1), ("b", 950, 1), ("c", 950, 1)], "differ"),
        ([("a", 951, 2), ("b", 950, 1)], "receipt"),
        ([("a", 950, 1), ("b", 950, 1)], "migration"),
        ([("a", 952, 1), ("b", 950, 1)], "migration"),
    ],
)
def test_audit_finds_a_lost_or_repeated_effect(stored, problem):
    acknowledged = [{"id": name, "cents": 950} for name in "ab"]
    orders = [dict(zip(("id", "cents", "receipts"), each, strict=True)) for each in stored]
    assert re.search(problem, find_problem(acknowledged, orders))

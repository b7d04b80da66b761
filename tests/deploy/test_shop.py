"""The files in ``examples/shop/deploy``, and the parts of ``make platforms`` that need no root."""

import re
import runpy
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
import yaml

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
    del container["command"], container["readinessProbe"]["httpGet"]
    container["image"] = "shop:1"
    container["lifecycle"] = {"preStop": {"exec": {"command": ["sleep", "3"]}}}
    container["readinessProbe"]["exec"] = {"command": ["python", "deploy/ready.py"]}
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
    assert f"docker build -t {image} " in (ROOT / "docs/deploy.md").read_text()


def test_probe_fails_on_a_server_error_or_a_closed_port():
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.wfile.write(f"HTTP/1.0 {self.path[1:]} -\r\n\r\nno leader".encode())

    check = runpy.run_path(str(SHOP / "ready.py"))["check"]
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            check(server.server_port, "/200")
            check(server.server_port, "/404")
            with pytest.raises(SystemExit, match="no leader"):
                check(server.server_port, "/503")
        finally:
            server.shutdown()
    with pytest.raises(SystemExit, match="refused"):
        check(server.server_port, "/200")


def test_scenarios_run_exactly_the_blocks_that_the_manual_marks():
    scenarios = (ROOT / "tests/deploy/platforms/scenarios").iterdir()
    scripts = "".join(path.read_text() for path in scenarios)
    marked = re.findall(r"make platforms runs it as (\S+)", (ROOT / "docs/deploy.md").read_text())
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

"""A real Prometheus scrapes a replica: each panel of the dashboard has something to show."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from contextlib import ExitStack

import httpx
import pytest
import yaml

from paxos.testing.processes import free_base_port
from tests.docs.pages import ROOT
from tests.waiting import wait_until

DEPLOY = ROOT / "examples" / "deploy"

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(shutil.which("prometheus") is None, reason="prometheus is not installed"),
]


def test_prometheus_serves_dashboard_queries_and_alerts_on_a_dead_replica(tmp_path):
    port = free_base_port(3)
    pages, web = f"127.0.0.1:{port + 1}", f"127.0.0.1:{port + 2}"
    paxos = [sys.executable, "-m", "paxos.cli"]
    founding = ["--replicas", "1", "--secure", "--base-port", str(port), "--http", pages]
    subprocess.run([*paxos, "init", tmp_path / "c", *founding], check=True)
    settings = yaml.safe_load((DEPLOY / "prometheus.yaml").read_text())
    settings["global"] = {"scrape_interval": "1s", "evaluation_interval": "1s"}
    settings["rule_files"] = [str(DEPLOY / name) for name in settings["rule_files"]]
    (job,) = settings["scrape_configs"]
    job |= {"scrape_interval": "1s", "static_configs": [{"targets": [pages]}]}
    (tmp_path / "prometheus.yml").write_text(yaml.safe_dump(settings))

    def series(query):
        query = query.replace("$__rate_interval", "1m").replace("$job", job["job_name"])
        try:
            answer = http.get("/api/v1/query", params={"query": query})
        except httpx.ConnectError:
            return []  # it is starting, as with 503
        assert answer.status_code in (200, 503), answer.text
        return answer.json()["data"]["result"] if answer.is_success else []

    def start(*command):
        process = stack.enter_context(subprocess.Popen(command, cwd=tmp_path))
        stack.callback(process.kill)
        return process

    with ExitStack() as stack, httpx.Client(base_url=f"http://{web}", trust_env=False) as http:
        serve = ("serve", "--config", "c/cluster.toml", "--node", "1", "--archive", "archive")
        replica = start(*paxos, *serve)
        start(
            *("prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data"),
            f"--web.listen-address={web}",
        )
        panels = json.loads((DEPLOY / "grafana-dashboard.json").read_text())["panels"]
        queries = [target["expr"] for panel in panels for target in panel["targets"]]
        assert len(queries) >= 12
        for query in queries:
            wait_until(lambda query=query: series(query), f"{query} has an answer")
        replica.kill()
        wait_until(lambda: series('ALERTS{alertname="PaxosReplicaDown"}'), "an alert begins")

"""Checks of the web applications in ``examples``, for this release and the previous one."""

from __future__ import annotations

import asyncio
import importlib.util
import shutil
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest

from paxos import cluster as cluster_file
from paxos.testing.processes import free_base_port

EXAMPLES = Path(__file__).parents[2] / "examples"

Request = Callable[..., Any]
"""Takes a method, a path and what httpx takes; returns the response."""


def load(name: str) -> Any:
    spec = importlib.util.spec_from_file_location(name, EXAMPLES / f"{name}.py")
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


@contextmanager
def fastapi_served(name: str = "web_fastapi") -> Iterator[Request]:
    import httpx

    app = load(name).app
    running = app.router.lifespan_context(app)
    transport = httpx.ASGITransport(app=app)
    with asyncio.Runner() as loop:
        loop.run(running.__aenter__())
        http = httpx.AsyncClient(transport=transport, base_url="http://application")
        try:
            yield lambda *request, **options: loop.run(http.request(*request, **options))
        finally:
            loop.run(http.aclose())
            loop.run(running.__aexit__(None, None, None))


@contextmanager
def flask_served() -> Iterator[Request]:
    import httpx
    from werkzeug.serving import make_server

    server = make_server("127.0.0.1", 0, load("web_flask").create_app(), threaded=True)
    serving = threading.Thread(target=server.serve_forever)
    serving.start()
    try:
        with httpx.Client(base_url=f"http://127.0.0.1:{server.port}") as http:
            yield http.request
    finally:
        server.shutdown()
        serving.join()
        server.server_close()


def check_settings_api(
    framework: str,
    serving: Callable[[], AbstractContextManager[Request]],
    served: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for module in (framework, "httpx"):
        pytest.importorskip(module, reason=f"{module} is in the extra dev, and not installed")
    monkeypatch.setenv("PAXOS_CONFIG", str(served))
    url = f"/settings/{framework}/fps"
    with serving() as request:
        assert request("GET", url).status_code == 404
        first = request("PUT", url, params={"changed": 0}, json=25)
        assert first.status_code == 200, first.text
        assert request("GET", url).json() == {"value": 25, "changed": first.json()["changed"]}
        assert request("PUT", url, params={"changed": 0}, json=30).status_code == 409
        second = request("PUT", url, params={"changed": first.json()["changed"]}, json={"fps": 30})
        assert second.json()["changed"] > first.json()["changed"]
        assert request("GET", url).json()["value"] == {"fps": 30}


def check_embedded_replicas(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("fastapi", "httpx"):
        pytest.importorskip(module, reason=f"{module} is in the extra dev, and not installed")
    file = cluster_file.bootstrap_cluster(
        tmp_path / "cluster",
        replicas=3,
        machines={"config": "statemachines.edge_config:EdgeConfig"},
        base_port=free_base_port(3),
    )
    monkeypatch.setenv("PAXOS_CONFIG", str(file.path))
    with ExitStack() as stack:
        applications = []
        for node in file.urls:
            data = tmp_path / str(node)
            shutil.copytree(file.data_directory(node), data / f"node-{node}")
            shutil.copy(file.path, data)
            monkeypatch.setenv("PAXOS_DATA", str(data))
            monkeypatch.setenv("PAXOS_URL", file.urls[node])
            monkeypatch.setenv("PAXOS_PEERS", ",".join(file.urls.values()))
            applications.append(stack.enter_context(fastapi_served("web_replica")))
        for fps, request in enumerate(applications):
            assert request("PUT", "/settings/fps", json=fps).status_code == 200
            assert [other("GET", "/settings/fps").json() for other in applications] == [fps] * 3
        assert any(request("GET", "/health").json()["leader"] for request in applications)

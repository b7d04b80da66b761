"""The web applications in ``examples``, tested over HTTP against a real cluster."""

from __future__ import annotations

import pytest

from tests.client import web_applications as web


@pytest.mark.slow
@pytest.mark.parametrize(
    ("framework", "serving"), [("fastapi", web.fastapi_served), ("flask", web.flask_served)]
)
def test_web_application_reads_and_writes_settings_and_detects_conflicts(
    framework, serving, served, monkeypatch
):
    web.check_settings_api(framework, serving, served, monkeypatch)


@pytest.mark.slow
def test_web_applications_with_embedded_replicas_share_state(tmp_path, monkeypatch):
    web.check_embedded_replicas(tmp_path, monkeypatch)

"""Every file in ``examples`` is exercised: as a program, by pytest, or by another test."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.docs.examples import is_program, run_python, run_test_file
from tests.docs.pages import ROOT

EXAMPLES = ROOT / "examples"

EXERCISED_ELSEWHERE = {
    "cloud_edge/billing.py": ("examples/cloud_edge/demo.py", "import billing"),
    "cloud_edge/control_plane.py": ("examples/cloud_edge/demo.py", "from control_plane import"),
    "cloud_edge/demo.py": ("tests/docs/test_cloud_edge_example.py", '"demo.py"'),
    "cloud_edge/inference_site.py": ("examples/cloud_edge/demo.py", "from inference_site import"),
    "conduit/api.py": ("tests/client/test_conduit_example.py", 'fastapi_served("conduit/api")'),
    "conduit/conduit.py": ("examples/conduit/api.py", "import conduit"),
    "conduit/export.py": ("tests/client/test_conduit_example.py", "conduit/export.py"),
    "counter_service.py": ("README.md", "<!-- file: examples/counter_service.py -->"),
    "extending/register.py": ("examples/extending/test_register.py", "from register import"),
    "postgres_table.py": (
        "tests/statemachines/typed/feed/test_postgres_example.py",
        "postgres_table.__file__",
    ),
    "sales.py": ("examples/edge_site.py", "from sales import"),
    "shop/app.py": ("docs/start/tutorial.md", "uvicorn app:app"),
    "shop/load.py": ("docs/start/tutorial.md", "python load.py"),
    "shop/shop.py": ("examples/shop/test_shop.py", "from shop import"),
    "task_fleet.py": ("tests/cli/test_task_fleet_example.py", '"task_fleet.py"'),
    "till.py": ("docs/edge/send.md", "python examples/till.py"),
    "web_fastapi.py": ("tests/client/test_web_applications.py", "fastapi_served"),
    "web_flask.py": ("tests/client/test_web_applications.py", "flask_served"),
    "web_replica.py": ("tests/client/test_web_applications.py", "check_embedded_replicas"),
}
"""Modules, servers, and a program with a stricter test: the page or test that runs each, and how.

Running such a module as a program would only define its names, and succeed whatever they do.
"""

TEST_FILES = sorted(EXAMPLES.rglob("test_*.py"))
PROGRAMS = sorted(
    set(EXAMPLES.rglob("*.py")) - {*TEST_FILES, *(EXAMPLES / name for name in EXERCISED_ELSEWHERE)}
)


def test_no_example_that_only_defines_names_is_run_as_a_program() -> None:
    assert not is_program((EXAMPLES / "web_flask.py").read_text(encoding="utf-8"))
    assert [path for path in PROGRAMS if not is_program(path.read_text(encoding="utf-8"))] == []


@pytest.mark.parametrize("name", EXERCISED_ELSEWHERE)
def test_example_that_is_not_run_here_is_used_by_another_test(name: str) -> None:
    user, usage = EXERCISED_ELSEWHERE[name]
    assert (EXAMPLES / name).is_file()
    assert usage in (ROOT / user).read_text(encoding="utf-8")


@pytest.mark.slow
@pytest.mark.parametrize("example", PROGRAMS, ids=lambda path: path.stem)
def test_example_succeeds_in_an_empty_directory(example: Path, tmp_path: Path) -> None:
    run_python(tmp_path, "-W", "error", str(example))


@pytest.mark.slow
@pytest.mark.parametrize("example", TEST_FILES, ids=lambda path: path.stem)
def test_example_test_file_passes_under_pytest(example: Path, tmp_path: Path) -> None:
    run_test_file(example, tmp_path)

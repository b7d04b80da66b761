"""Which modules are the same for a submitter and a worker."""

from __future__ import annotations

import subprocess
import sys
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from paxos.tasks import TaskFunction
from tests.golden import release

SOURCE = "from paxos.tasks import task\n@task\ndef notify(user: str) -> None:\n    print(user)\n"


def load(location: str) -> TaskFunction[..., Any]:
    """Return the task of a module that is given as "NAME FILE", or as "-m NAME FILE"."""
    *option, name, file = location.split()
    module = ModuleType("__main__" if option else name)
    module.__file__, module.__spec__ = file, ModuleSpec(name, None) if option else None
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(sys.modules, module.__name__, module)
        exec(SOURCE, vars(module))
    return module.notify


@pytest.mark.parametrize(
    ("one", "other", "is_same"),
    [
        ("jobs /v1/jobs.py", "jobs /v2/jobs.py", True),
        ("__main__ /v1/jobs.py", "jobs /v2/jobs.py", True),
        ("__mp_main__ /v1/jobs.py", "__main__ /v2/jobs.py", True),
        ("__main__ /v1/app/jobs.py", "app.jobs /v2/app/jobs.py", True),
        ("-m app.jobs /v1/app/jobs.py", "app.jobs /v2/app/jobs.py", True),
        ("jobs /v1/app/jobs/__init__.py", "app.jobs /v2/app/jobs.py", True),
        ("src.app.jobs /v1/src/app/jobs.py", "app.jobs /v2/app/jobs.py", True),
        ("emails /app/emails.py", "sms /app/sms.py", False),
        ("emails.jobs /app/emails/jobs.py", "sms.jobs /app/sms/jobs.py", False),
        ("a.app.jobs /a/app/jobs.py", "b.app.jobs /b/app/jobs.py", False),
        ("jobs /app/jobs.py", "sms.jobs /app/sms/jobs.py", False),
        ("__main__ /app/emails/jobs.py", "sms.jobs /app/sms/jobs.py", False),
        ("jobs /app/jobs.py", "old_jobs /app/old_jobs.py", False),
    ],
)
def test_worker_accepts_identical_code_only_from_its_own_module(
    one: str, other: str, is_same: bool
) -> None:
    for submitter, worker in [(one, other), (other, one)]:
        details = load(submitter).call("ann").spec.details
        assert (not load(worker)._find_other_origin(details)) == is_same


OLD_SIDE = """
import sys
sys.path.append(".")
import jobs
print(jobs.notify.call("ann").spec.details.decode())
print([jobs.notify._find_other_origin(each.encode()) for each in sys.argv[1:]])
"""


@pytest.mark.slow
def test_release_0_8_0_and_this_tree_understand_each_others_calls(tmp_path: Path) -> None:
    (tmp_path / "jobs.py").write_text(SOURCE)
    jobs, sms = load("jobs /app/jobs.py"), load("sms /app/sms.py")
    calls = [each.call("ann").spec.details.decode() for each in (jobs, sms)]
    old_call, declined = subprocess.check_output(
        [sys.executable, "-c", OLD_SIDE, *calls],
        cwd=tmp_path,
        env=release.environment(release.V0_8.wheel),
        text=True,
    ).splitlines()
    assert declined == "['', 'sms']"
    assert not jobs._find_other_origin(old_call.encode())

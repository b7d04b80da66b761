"""A run reports a wrong state and stuck work, and says whether a check names that work."""

from contextlib import closing

import pytest

from jepsen_like.life.chain import WORKER
from jepsen_like.life.events import EVENTS
from jepsen_like.life.progress import Stall
from jepsen_like.life.run import Run


@pytest.mark.parametrize(
    ("check_failure", "text"),
    [
        ("", "no check names"),
        ("the archive has a gap", "no check names"),
        ("the commands sent to shop are held", "steps do not help"),
    ],
)
def test_stall_is_silent_unless_the_check_fails_for_that_work(check_failure, text):
    name, _ = Stall("uploads", "kiosk", "sale 7").describe(check_failure)
    assert "uploads are stuck at the kiosk" in name
    assert text in name


@pytest.mark.slow
def test_run_with_planted_faults_reports_them_and_keeps_the_data(tmp_path, monkeypatch):
    def change_result(world):
        next(sale for sale in world.ledger.sales if sale.was_seen).invoices = {0}

    def lose_sale(world):
        world.ledger.add("office", 1).is_acknowledged = True

    monkeypatch.setitem(EVENTS, "change-result", change_result)
    monkeypatch.setitem(EVENTS, "lose-sale", lose_sale)
    with closing(Run(tmp_path, 1, None, 90, print)) as run:
        life = run.play(["change-result", "lose-sale", "snapshot"])
    assert [(each.after[-1], each.name) for each in life.findings] == [
        ("change-result", "an acknowledged result changed silently"),
        ("lose-sale", "an acknowledged sale is lost"),
    ]
    assert [band.kind for band in life.completed] == ["change-result"]
    assert (tmp_path / life.name / "data").is_dir()


@pytest.mark.nightly
def test_run_with_a_dead_worker_reports_stuck_tasks_and_goes_on(tmp_path, monkeypatch):
    monkeypatch.setitem(EVENTS, "kill-worker", lambda world: world.chain.kill(WORKER))
    with closing(Run(tmp_path, 1, None, 45, print)) as run:
        life = run.play(["kill-worker", "snapshot"])
    (finding,) = life.findings
    assert "tasks are stuck" in finding.name
    assert len(life.completed) == 2

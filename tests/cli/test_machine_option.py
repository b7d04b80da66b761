"""Where ``--machine`` finds modules."""

import sys

from click.testing import CliRunner

from paxos.cli.program import main
from paxos.cluster.machines import load_machines


def test_module_in_the_current_directory_is_found(tmp_path, monkeypatch):
    (tmp_path / "local_drafts.py").write_text("from statemachines.edge_config import EdgeConfig")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [each for each in sys.path if each])
    words = ["init", "c", "--replicas", "1", "--machine", "drafts=local_drafts:EdgeConfig"]
    result = CliRunner().invoke(main, words)
    assert result.exit_code == 0, result.output
    assert load_machines({"drafts": "local_drafts:EdgeConfig"})

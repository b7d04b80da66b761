"""The large-state benchmark, at a size where its figures mean little."""

import shutil
import subprocess
import sys

import pytest

from benchmarks.large_state import explain_elections
from benchmarks.peers import etcd, page


@pytest.mark.slow
@pytest.mark.parametrize("system", ["etcd", "config", "typed"])
def test_every_figure_is_measured(system):
    if system == "etcd" and not shutil.which(etcd.SERVER):
        pytest.skip("etcd is not installed")
    command = [sys.executable, "-m", "benchmarks.large_state", "--entries=2000"]
    ended = subprocess.run(
        [*command, f"--systems={system}"],
        cwd=page.ROOT,
        capture_output=True,
        text=True,
        timeout=240,
        check=False,
    )
    assert ended.returncode == 0, ended.stderr
    case, memory_mib, *others = ended.stdout.splitlines()[-1].strip("| ").split(" | ")
    assert case == f"{system}, 2,000"
    assert float(memory_mib) > 0
    assert len([float(figure.replace(",", "")) for figure in others]) == 4


def test_an_election_is_explained_by_the_stalls_and_campaigns_of_every_node(tmp_path, capsys):
    stall, campaign = '{"event": "stood still"}', '{"event": "campaign started"}'
    (tmp_path / "n1.log").write_text(f'{{"event": "connected"}}\n{stall}\n')
    (tmp_path / "n2.log").write_text(f"{campaign}\n")
    explain_elections(tmp_path)
    assert capsys.readouterr().err == f"  {stall}\n  {campaign}\n"

"""The file of ``paxos config export --output``."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from paxos.cli.config.export_file import write_export

INTERRUPTED_EXPORT = """
import signal, sys
from pathlib import Path
from paxos.cli.config.export_file import write_export

def pieces():
    yield "password" * 10_000
    signal.raise_signal(number)

signal.signal(number := int(sys.argv[2]), signal.SIG_DFL)
write_export(Path(sys.argv[1]), pieces())
"""


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_signal_leaves_no_copy_of_the_values(tmp_path: Path, number: signal.Signals) -> None:
    output = tmp_path / "out.json"
    output.write_text("old")
    command = [sys.executable, "-c", INTERRUPTED_EXPORT, str(output), str(number.value)]
    done = subprocess.run(command, check=False, timeout=60)
    assert [*tmp_path.iterdir()] == [output]
    assert (done.returncode, output.read_text()) == (128 + number, "old")


def test_name_may_be_as_long_as_the_file_system_allows(tmp_path: Path) -> None:
    output = tmp_path / ("é" * 125 + ".json")
    write_export(output, ["{}"])
    assert output.read_text() == "{}"

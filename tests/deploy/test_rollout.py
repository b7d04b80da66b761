"""The order and the stops of ``rollout.sh``, with a fake ``ssh``. See also ``make platforms``."""

import os
import subprocess

import pytest

from tests.docs.pages import ROOT

SSH = """#!/bin/sh
test ! -e "down-ssh-$1" || exit 255
case $2 in
systemctl) test ! -e "down-$1" ;;
systemd-run) ! ls down-* 2>/dev/null ;;
*) echo "$1" >>restarted; host=$1; eval "$2" ;;
esac
"""
GOOD_RELEASE = "rm -f down-$host"


@pytest.mark.parametrize(
    ("down", "command", "restarted", "error"),
    [
        ("", GOOD_RELEASE, "a b c", ""),
        ("c", GOOD_RELEASE, "c a b", ""),
        ("b c", GOOD_RELEASE, "", "neither b nor c is ready"),
        ("ssh-a", GOOD_RELEASE, "", "ssh cannot reach a"),
        ("archive", GOOD_RELEASE, "", "down-archive"),
        ("", "touch down-$host", "a", "for a to be ready"),
        ("", "touch down-c", "a", "for a healthy cluster"),
        ("", "false", "a", "a did not restart"),
        ("", "test $host != c || touch down-migration", "a b c", "down-migration"),
    ],
)
def test_rollout_restarts_only_what_the_cluster_can_spare(
    tmp_path, down, command, restarted, error
):
    (tmp_path / "ssh").write_text(SSH)
    (tmp_path / "ssh").chmod(0o755)
    for name in ("restarted", *(f"down-{each}" for each in down.split())):
        (tmp_path / name).touch()
    result = subprocess.run(
        [ROOT / "examples/deploy/rollout.sh", "systemd", command, "a", "b", "c"],
        cwd=tmp_path,
        env={"PATH": f"{tmp_path}:{os.environ['PATH']}", "TIMEOUT": "0"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert (tmp_path / "restarted").read_text().split() == restarted.split()
    assert result.returncode == bool(error)
    assert error in result.stderr

"""The unit under a real systemd, set up by the lines of ``docs/operate/deploy.md``.

It runs in a container with a private network and a read-only view of the host's /usr. Where no
container can boot, the tests of the deployment files still verify the unit.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import sysconfig

import pytest

from tests.docs.pages import ROOT

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        os.geteuid() != 0 or shutil.which("systemd-nspawn") is None,
        reason="to boot systemd takes root and systemd-nspawn",
    ),
]

PAXOS = f"""#!/bin/sh
export PYTHONPATH=/opt/source:/opt/packages LD_LIBRARY_PATH=/opt/python/lib
exec /opt/python/bin/python3.{sys.version_info.minor} -m paxos.cli "$@"
"""

UNIT = """[Unit]
SuccessAction=exit-force
FailureAction=exit-force
[Service]
ExecStart=/bin/sh -c 'sh -eux /opt/paxos/story >/opt/paxos/said 2>/opt/paxos/trace'
"""

SCRIPT = """
trap 'journalctl --unit paxos >&2' EXIT
export PATH=/opt/paxos/bin:$PATH
show() {{ systemctl show paxos --value --property "$1"; }}
cd /tmp
cp /opt/source/examples/deploy/paxos* .
echo 127.0.0.1 a.example >/etc/hosts
sed -i 's/,.*//' paxos.env
{page}
systemctl start paxos
show StatusText
(set -a; . /etc/paxos/paxos.env; paxos config put fps 25)
kill -9 "$(show MainPID)"
paxos config get fps --timeout 60s
systemctl start paxos
show NRestarts
systemctl stop paxos
echo "$(show Result) $(show ExecMainStatus)"
rm /etc/paxos/paxos.secret
systemctl start paxos || show ExecMainStatus
"""


def test_replica_under_systemd_gets_ready_survives_a_kill_and_stops_cleanly(tmp_path):
    manual = (ROOT / "docs/operate/deploy.md").read_text()
    blocks = r"as (?:secret|systemd-(?:install|start|bootstrap)) -->\n```console([^`]+)"
    section = "".join(re.findall(blocks, manual))
    page = "\n".join(re.findall(r"^\$ (.+)", section, re.M))
    home, root = tmp_path / "paxos", tmp_path / "root"
    for directory in (home / "bin", root / "usr", root / "etc/systemd/system"):
        directory.mkdir(parents=True)
    (home / "bin" / "paxos").write_text(PAXOS)
    (home / "bin" / "paxos").chmod(0o755)
    (home / "story").write_text(SCRIPT.format(page=page))
    (root / "etc/systemd/system/story.service").write_text(UNIT)
    (root / "etc/machine-id").touch()  # else it is a first boot, which asks questions
    shutil.copy("/etc/os-release", root / "etc")
    for name in ("bin", "sbin", "lib", "lib64"):
        (root / name).symlink_to(f"usr/{name}")
    booted = subprocess.run(
        [
            *("systemd-nspawn", f"--directory={root}", "--private-network", "--register=no"),
            *("--keep-unit", "--link-journal=no", "--bind-ro=/usr", f"--bind={home}:/opt/paxos"),
            *(f"--bind-ro={ROOT}:/opt/source", f"--bind-ro={sys.base_prefix}:/opt/python"),
            f"--bind-ro={sysconfig.get_path('purelib')}:/opt/packages",
            *("--boot", "systemd.unit=story.service"),
        ],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=180,
        check=False,
    )
    if not (home / "said").exists():
        pytest.skip(f"systemd does not boot here: {booted.stdout[-300:]} {booted.stderr[-300:]}")
    said = re.sub("[0-9a-f]{32}", "ID", (home / "said").read_text())
    assert said.splitlines() == [
        "formed cluster ID",
        "listens on tls://[::]:7001",
        "put fps (revision 1)",
        "25",
        "1",
        "success 0",
        "243",  # systemd's status for a missing credential
    ], (home / "trace").read_text()

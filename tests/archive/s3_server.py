"""A real S3 server on loopback: SeaweedFS, if ``weed`` is on the ``PATH``."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from benchmarks.support.processes import kill, spawn
from paxos.testing.processes import free_base_port
from tests.waiting import wait_until

BUCKET = "archives"
KEY_ID, SECRET = "test-key", "test-secret"


def point_at(monkeypatch: pytest.MonkeyPatch, port: int) -> None:
    """Set the endpoint and the credentials, so that obstore never looks for them elsewhere."""
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    for name, value in {
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}",
        "AWS_ALLOW_HTTP": "true",
        "AWS_REGION": "us-east-1",
        "AWS_ACCESS_KEY_ID": KEY_ID,
        "AWS_SECRET_ACCESS_KEY": SECRET,
        "NO_PROXY": "127.0.0.1",
        "no_proxy": "127.0.0.1",
    }.items():
        monkeypatch.setenv(name, value)


@contextmanager
def s3_server(directory: Path) -> Iterator[int]:
    """Run a server with the bucket ``BUCKET``, and yield its port."""
    weed = shutil.which("weed")
    if weed is None:
        pytest.skip("no S3 server: put `weed` from conda-forge's seaweedfs on the PATH")
    credentials = [{"accessKey": KEY_ID, "secretKey": SECRET}]
    identity = {"name": "test", "credentials": credentials, "actions": ["Admin", "Read", "Write"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    base = free_base_port(8)
    command = [weed, "server", "-s3", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"]
    command += ["-master.telemetry=false", "-master.peers=none", "-master.volumeSizeLimitMB=256"]
    command += ["-volume.max=32", "-s3.config=s3.json", "-s3.port.iceberg=0", "-s3.iam=false"]
    command += ["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]
    for index, name in enumerate(("s3", "filer", "master", "volume")):
        command += [f"-{name}.port={base + 2 * index}", f"-{name}.port.grpc={base + 2 * index + 1}"]
    process = spawn(command, directory / "weed.log", cwd=directory)
    try:
        _wait_for_bucket(base, process, directory)
        yield base
    finally:
        kill(process)


def _wait_for_bucket(port: int, process: subprocess.Popen[bytes], directory: Path) -> None:
    from paxos.archive.errors import ArchiveUnreachable
    from paxos.archive.store import open_store

    errors: list[ArchiveUnreachable] = []

    def diagnostics() -> str:
        return f"the S3 server: {errors[-1]}\n{(directory / 'weed.log').read_text()[-2000:]}"

    def is_writable() -> bool:
        try:
            # An administrator's first write creates the bucket. A failure takes a second.
            # The second write waits until the server has added its volumes.
            for key in ("created", "ready"):
                open_store(f"s3://{BUCKET}").write(key, [b"yes"])
        except ArchiveUnreachable as error:
            errors.append(error)
            assert process.poll() is None, diagnostics()
            return False
        return True

    with pytest.MonkeyPatch.context() as monkeypatch:
        point_at(monkeypatch, port)
        wait_until(is_writable, diagnostics)

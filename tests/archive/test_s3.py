"""A real S3 server behind a proxy that fails, stalls, is slow, or lacks features."""

from __future__ import annotations

import os
import secrets
import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import ExitStack
from itertools import count
from statistics import median

import pytest

import paxos
from paxos.archive import s3
from paxos.archive.aws_settings import read_profile
from paxos.archive.errors import ArchiveUnreachable
from paxos.archive.files import ClusterArchive
from paxos.archive.format import parse_key
from paxos.archive.sources import list_clusters
from paxos.archive.store import CHUNK_BYTES, open_store
from paxos.testing.processes import free_base_port
from tests.archive.clusters import restore
from tests.archive.s3_proxy import s3_proxy
from tests.archive.s3_server import BUCKET, KEY_ID, SECRET, point_at
from tests.formation.deployment import Deployment
from tests.golden import release
from tests.waiting import wait_until

SLOW_DOWN = (503, b"<Error><Code>SlowDown</Code></Error>")
NOT_IMPLEMENTED = (501, b"<Error><Code>NotImplemented</Code></Error>")


@pytest.fixture
def proxy(s3_port, monkeypatch):
    with s3_proxy(s3_port) as running:
        point_at(monkeypatch, running.server_port)
        yield running


@pytest.fixture
def location():
    return f"s3://{BUCKET}/{secrets.token_hex(4)}"


@pytest.fixture
def hosts(tmp_path):
    deployment = Deployment(tmp_path)
    deployment.peers = "a"
    yield deployment
    deployment.kill(list(deployment.processes))


def stop(hosts, name):
    hosts.processes[name].terminate()
    assert hosts.exit_status(name) == 0, hosts.log(name)


@pytest.mark.slow
@pytest.mark.usefixtures("proxy")
@pytest.mark.parametrize("is_bucket", [False, True])
def test_record_changes_only_from_the_expected_version(location, tmp_path, is_bucket):
    store = open_store(location if is_bucket else str(tmp_path / "a"))
    assert store.read_record("owner") is None
    assert store.swap_record("owner", b"1", None) and not store.swap_record("owner", b"2", None)
    _, version = store.read_record("owner")
    assert not store.swap_record("owner", b"2", '"outdated"')
    assert store.swap_record("owner", b"3", version)
    assert not store.swap_record("owner", b"4", version)
    assert store.read_record("owner")[0] == b"3"


@pytest.mark.slow
def test_store_that_matches_only_unquoted_etags_still_enforces_conditions(proxy, location):
    def interfere(request):
        tags = [value for name, value in request.headers.items() if name.lower() == "if-match"]
        return (412, b"") if '"' in "".join(tags) else None

    proxy.interfere, store = interfere, open_store(location)
    assert store.swap_record("owner", b"1", None)
    for data in (b"2", b"3"):
        _, version = store.read_record("owner")
        assert store.swap_record("owner", data, version)
        assert not store.swap_record("owner", b"stale", version)
        assert store.read_record("owner")[0] == data


@pytest.mark.slow
def test_store_that_refuses_unquoted_etags_keeps_its_conditions_after_a_conflict(proxy, location):
    def interfere(request):
        tags = [value for name, value in request.headers.items() if name.lower() == "if-match"]
        if tags and '"' not in tags[0]:
            return 400, b""
        return conflicts.pop() if tags and conflicts else None

    conflicts = [(412, b"")]
    proxy.interfere, store = interfere, open_store(location)
    assert store.swap_record("owner", b"1", None)
    _, version = store.read_record("owner")
    assert any(store.swap_record("owner", b"2", version) for _ in range(2))
    assert not store.swap_record("owner", b"stale", version)


@pytest.mark.slow
def test_transient_status_400_does_not_bypass_a_condition(proxy, location):
    store = open_store(location)
    assert store.swap_record("owner", b"1", None)
    replies = [(400, b"")]
    proxy.interfere = lambda _: replies.pop() if replies else None
    assert not store.swap_record("owner", b"2", None)
    replies += [(400, b"<Error><Code>RequestTimeout</Code></Error>")] * 2
    with pytest.raises(ArchiveUnreachable, match="RequestTimeout"):
        store.swap_record("owner", b"2", None)


@pytest.mark.slow
@pytest.mark.parametrize("reply", [NOT_IMPLEMENTED, (400, b"")], ids=["501", "400"])
def test_store_that_rejects_conditions_and_bulk_deletes_is_used_without(proxy, location, reply):
    def interfere(request):
        is_conditional = any(name.lower().startswith("if-") for name in request.headers)
        return reply if is_conditional or "?delete" in request.path else None

    proxy.interfere, store = interfere, open_store(location)
    assert store.swap_record("a/b", b"1", None) and store.swap_record("a/c", b"2", '"outdated"')
    assert len(list(store.keys("a"))) == 2
    store.delete(["a/b", "a/c", "a/absent"])
    assert not list(store.keys("a"))


@pytest.mark.slow
@pytest.mark.parametrize("page", [b"<html><body>Sign in</body></html>", b"<!DOCTYPE html><html/>"])
def test_web_page_is_not_an_empty_bucket(proxy, location, page):
    store = open_store(location)
    assert store.directories() == []
    proxy.interfere = lambda _: (200, page)
    for listing in (store.directories, lambda: list(store.keys("log"))):
        with pytest.raises(ArchiveUnreachable, match="not S3"):
            listing()


@pytest.mark.slow
def test_error_gives_the_code_and_message_without_the_xml(proxy, location):
    body = (
        b"<?xml version='1.0'?><Error><Code>Denied</Code><Message>No.</Message><Id>7</Id></Error>"
    )
    proxy.interfere = lambda _: (400, body)
    with pytest.raises(ArchiveUnreachable, match=r"Denied: No\.") as raised:
        open_store(location, is_patient=False).directories()
    assert "<" not in str(raised.value)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["busy", "stalled", "reset"])
def test_only_a_patient_reader_outlasts_an_outage(proxy, location, monkeypatch, fault):
    monkeypatch.setattr(s3, "RETRIES_MAX", 0)
    monkeypatch.setattr(s3, "STALL_S", 1)
    open_store(location).write("a/b", [b"data"])
    assert open_store(location).directories() == ["a"]
    numbers, ended = count(), threading.Event()

    def interfere(_):
        if next(numbers) % 3 == 2:
            return None
        if fault == "reset":
            raise ConnectionError
        return ended.wait() and SLOW_DOWN if fault == "stalled" else SLOW_DOWN

    proxy.interfere = interfere
    try:
        assert list(open_store(location).keys("a")) == [("a/b", 4)]
        assert list(open_store(location).read("a/b")) == [b"data"]
        with pytest.raises(ArchiveUnreachable):
            list(open_store(location, is_patient=False).read("a/b"))
    finally:
        ended.set()


def test_patient_reader_does_not_wait_for_an_endpoint_that_has_never_responded(monkeypatch):
    monkeypatch.setattr(s3, "RETRIES_MAX", 0)
    monkeypatch.setattr(s3.time, "sleep", lambda _: pytest.fail("it retries"))
    point_at(monkeypatch, free_base_port(1))
    with pytest.raises(ArchiveUnreachable, match="AWS_ENDPOINT_URL"):
        open_store("s3://never/shop").directories()


@pytest.mark.slow
def test_upload_that_times_out_gets_more_time(proxy, location, monkeypatch):
    monkeypatch.setattr(s3, "UPLOAD_BASE_S", 1)
    monkeypatch.setattr(s3, "UPLOAD_BYTES_PER_S", 10_000_000)
    proxy.upload_bytes_per_s = 300_000
    store, failures = open_store(location), 0
    while not list(store.keys("a")):
        try:
            store.write("a/b", [bytes(500_000)])
        except ArchiveUnreachable:
            failures += 1
            assert failures < 8
    assert failures


@pytest.mark.slow
def test_multipart_upload_outlasts_failures_of_a_part(proxy, location, monkeypatch):
    monkeypatch.setattr(s3, "RETRIES_MAX", 0)
    numbers = count()
    proxy.interfere = lambda r: SLOW_DOWN if r.kind == "PUT" and next(numbers) < 3 else None
    open_store(location).write("a/b", [bytes(CHUNK_BYTES + 1)])
    assert list(open_store(location).keys("a")) == [("a/b", CHUNK_BYTES + 1)]


@pytest.fixture
def profiles(tmp_path, monkeypatch):
    (tmp_path / "config").write_text("[profile shop]\nregion = eu-west-1\n[profile sso]\nsso_x = y")
    keys = f"aws_access_key_id = {KEY_ID}\naws_secret_access_key = {SECRET}"
    (tmp_path / "credentials").write_text(f"[shop]\n{keys}")

    def select(name):
        monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
        monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "credentials"))
        monkeypatch.setenv("AWS_PROFILE", name)
        for variable in ("AWS_ACCESS_KEY_ID", "AWS_REGION", "AWS_DEFAULT_REGION"):
            monkeypatch.delenv(variable, raising=False)

    return select


def test_profile_gives_its_keys_or_names_the_fix(profiles, monkeypatch):
    profiles("shop")
    assert read_profile() == {
        "aws_access_key_id": KEY_ID,
        "aws_secret_access_key": SECRET,
        "region": "eu-west-1",
    }
    for name in ("sso", "absent"):
        profiles(name)
        with pytest.raises(ArchiveUnreachable, match="export-credentials"):
            read_profile()
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", KEY_ID)
    assert read_profile() == {}


@pytest.mark.slow
def test_profile_signs_the_requests(proxy, location, profiles, monkeypatch):
    profiles("shop")
    # Should the profile be ignored, obstore must not look for credentials beyond loopback.
    monkeypatch.setenv("AWS_METADATA_ENDPOINT", f"http://127.0.0.1:{proxy.server_port}")
    open_store(location).write("a/b", [b"data"])
    assert f"{KEY_ID}/" in proxy.requests[-1].headers["authorization"]


def put_and_archive(hosts, location, key):
    with paxos.blocking.open_client(hosts.listed(hosts.peers).split(","), timeout=60) as client:
        slot = client.config.put(key, "kept").slot
    archive = ClusterArchive(location, hosts.status("c")["cluster_id"])
    hosts.until(lambda: archive.list_log(slot - 1))


def stored_keys(hosts):
    return set(paxos.open_history(hosts.listed(hosts.peers).split(",")).state("config"))


@pytest.mark.slow
def test_empty_nodes_wait_for_the_bucket_and_restore_from_it(proxy, location, hosts):
    hosts.peers, hosts.variables = "abc", {"PAXOS_ARCHIVE": location}
    hosts.start("abc")
    old, _ = hosts.healthy("abc")
    put_and_archive(hosts, location, "before")
    hosts.wipe("abc")
    proxy.interfere = lambda _: (403, b"<Error><Code>ExpiredToken</Code></Error>")
    hosts.start("abc", "--restore", "latest")
    hosts.waits("a", "cannot restore", location)
    proxy.interfere = lambda _: None
    new, _ = hosts.healthy("abc")
    assert stored_keys(hosts) == {"before"}
    put_and_archive(hosts, location, "after")
    assert list_clusters(location) == sorted([old, new])


@pytest.mark.nightly
def test_restore_survives_a_minute_of_503_replies(proxy, location, hosts, tmp_path):
    hosts.start("a", "--archive", location)
    hosts.healthy("a")
    hosts.run("a", "config", "put", "last", "word")
    stop(hosts, "a")
    downloads = []

    def interfere(request):
        downloads.extend([time.monotonic()] * (request.kind == "GET"))
        return SLOW_DOWN if downloads and time.monotonic() < downloads[0] + 60 else None

    proxy.interfere = interfere
    result = restore(location, tmp_path / "r")
    assert result.exit_code == 0, result.output
    assert paxos.open_history(tmp_path / "r").state("config") == {"last": "word"}
    print(f"{len(downloads)} downloads in {downloads[-1] - downloads[0]:.0f} s")


@pytest.mark.nightly
def test_snapshot_of_36_mb_uploads_at_5_mbit_per_second(proxy, location, hosts):
    hosts.start("a")
    cluster, _ = hosts.healthy("a")
    with paxos.blocking.open_client([hosts.urls["a"]], timeout=60) as client:
        for number in range(40):
            client.config.put(f"key{number}", os.urandom(450_000).hex())
    hosts.run("a", "snapshot")
    stop(hosts, "a")
    proxy.upload_bytes_per_s, started_at = 625_000, time.time()
    hosts.start("a", "--archive", location)
    archive = ClusterArchive(location, cluster)
    wait_until(lambda: sum(each.kind == "POST" for each in proxy.requests) > 1, hosts.logs)
    (snapshot,) = archive.list_snapshots()
    print(f"{snapshot.size / 1e6:.0f} MB in {time.time() - started_at:.0f} s")
    assert snapshot.size > 36e6 and "archiving_failed" not in hosts.log("a")
    assert len(paxos.open_history(location).state("config")) == 40


DOLLARS_PER_REQUEST = {"PUT": 5e-6, "POST": 5e-6, "LIST": 5e-6, "GET": 4e-7, "DELETE": 0}
"""The prices of S3 Standard in us-east-1."""

COST_SECONDS = 620
"""Two audits, so that files are merged twice and deleted once."""

SETUP_SECONDS = 10
"""A new cluster first claims and verifies its archive. That is done once, not every ten minutes."""

WRITER = """
import sys, paxos.blocking
with paxos.blocking.open_client(sys.argv[1].split(","), timeout=60) as client:
    for line in sys.stdin:
        client.config.put("key", int(line))
        print(line, end="", flush=True)
"""
"""A process of its own, because only a client of release 0.8.0 can write to its cluster."""


def write(writer, number):
    print(number, file=writer.stdin, flush=True)
    assert int(writer.stdout.readline()) == number


@pytest.mark.nightly
def test_one_write_a_second_costs_a_third_of_what_release_0_8_does(s3_port, tmp_path, monkeypatch):
    unpacked, runs = release.V0_8.unpack(tmp_path), {}
    with ExitStack() as stack:
        for name in ("0.8.0", "this tree"):
            proxy = stack.enter_context(s3_proxy(s3_port))
            point_at(monkeypatch, proxy.server_port)
            (tmp_path / name).mkdir()
            hosts, location = Deployment(tmp_path / name), f"s3://{BUCKET}/{secrets.token_hex(4)}"
            stack.callback(lambda hosts=hosts: hosts.kill(list(hosts.processes)))
            code = {"PYTHONPATH": str(unpacked), "PYTHONSAFEPATH": "1"} if name == "0.8.0" else {}
            for host in "abc":
                hosts.launch(host, ["serve", "--archive", location], hosts.environment(host) | code)
            command, pipe = [sys.executable, "-c", WRITER, hosts.listed("abc")], subprocess.PIPE
            writer = subprocess.Popen(
                command, env=os.environ | code, stdin=pipe, stdout=pipe, text=True
            )
            runs[name] = proxy, stack.enter_context(writer)
            write(writer, 0)  # the cluster has formed
        started_at = time.time() + SETUP_SECONDS
        for second in range(-SETUP_SECONDS, COST_SECONDS):
            time.sleep(max(0, started_at + second - time.time()))  # a steady rate
            for _, writer in runs.values():
                write(writer, second)
    dollars, lags = {}, {}
    for name, (proxy, _) in runs.items():
        requests = [each for each in proxy.requests if each.at > started_at]
        kinds, month = Counter(each.kind for each in requests), 30 * 86_400 / COST_SECONDS
        dollars[name] = month * sum(DOLLARS_PER_REQUEST[kind] * n for kind, n in kinds.items())
        # A write's lag ends with the first file that has it. A merged file has nothing new.
        through, lags[name] = 0, []
        for each in requests:
            file = parse_key(each.path.split("/", 4)[-1]) if each.kind == "PUT" else None
            if file and file.first > through and file.earliest > started_at * 1e6:
                through = file.last
                lags[name].append(each.at - file.earliest / 1e6)
        print(
            f"{name}: ${dollars[name]:.2f} a month, {dict(kinds)} in {COST_SECONDS} s;"
            f" lag {median(lags[name]):.2f} s, at most {max(lags[name]):.2f} s"
        )
    assert dollars["this tree"] <= dollars["0.8.0"] / 3

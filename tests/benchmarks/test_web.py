"""The web benchmark writes its tables, and its check of the rows can fail."""

import asyncio

import pytest

from benchmarks.peers import network, page
from benchmarks.peers.figures import BOOKMARKS, OURS, WEB_DISTANCE, WEB_PEERS, web_rate
from benchmarks.support.children import ClusterFailed, children
from benchmarks.tpcc import postgres
from benchmarks.web.__main__ import PACKAGES, main, start_service


def test_page_compares_with_both_peers_and_readme_with_the_better_one():
    rates = zip((OURS, *WEB_PEERS), (300.0, 200.0, 600.0), strict=True)
    samples = {name: {web_rate(3): [rate]} for name, rate in rates}
    record = page.read_records()["embedded"] | {"samples": samples}
    text = page.SECTIONS["web"](record)
    assert f"| {web_rate(3)} | 300 | 200 | 600 | 1.50 | 0.50 |" in text
    assert text in page.replaced((page.ROOT / page.PAGE_NAME).read_text("utf-8"), "web", text)
    readme = page.headlines({"web": record})
    assert "bookmarks" not in text
    assert "| 300 | 600 (PostgreSQL, asyncpg) | 0.50 (0.50 to 0.50) |" in readme


def test_bookmarks_have_labeled_rows_and_distant_replicas_have_their_own_table():
    near, distant = web_rate(3), f"{web_rate(3)}, {WEB_DISTANCE}"
    samples = {
        OURS: {near: [300.0], distant: [50.0]},
        BOOKMARKS: {near: [900.0], distant: [250.0]},
        **{name: {near: [600.0]} for name in WEB_PEERS},
    }
    text = page.SECTIONS["web"](page.read_records()["embedded"] | {"samples": samples})
    assert f"| {near} | 300 | 600 | 600 | 0.50 | 0.50 |" in text
    assert f"| with bookmarks: {near} | 900 | 600 | 600 | 1.50 | 1.50 |" in text
    assert "max_age=1" in text
    assert text.endswith(f"| {OURS} | {BOOKMARKS} |\n| --- | --- | --- |\n| {near} | 50 | 250 |")


def test_earlier_release_cannot_be_published(capsys):
    with pytest.raises(SystemExit):
        main(["--page", "--release=multipaxos-1.0.0-py3-none-any.whl"])
    assert "only this release" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize("system", [OURS, BOOKMARKS])
def test_check_passes_after_a_load_and_notices_a_lost_update(tmp_path, system):
    with children("web", tmp_path) as owned:
        load = start_service(owned, system, page.ROOT)
        while load.likes.total() < 10:
            asyncio.run(load.run(3, 0.2))
        assert bool(load.returned_cookies) == (system == BOOKMARKS)
        asyncio.run(load.check())
        load.likes[3] += 1
        with pytest.raises(ClusterFailed, match="owner 3 "):
            asyncio.run(load.check())


@pytest.mark.nightly
@pytest.mark.skipif(postgres.find_programs() is None, reason="PostgreSQL is not installed")
def test_tiny_run_measures_and_checks_every_system(capsys):
    for name in PACKAGES:
        pytest.importorskip(name, reason="it is part of the extra `bench`")
    main(["--rounds=1", "--seconds=1", *(["--only=near"] if network.unavailable() else [])])
    table = capsys.readouterr().out
    assert f"| {web_rate(48)} |" in table
    assert f"| with bookmarks: {web_rate(48)} |" in table
    assert "not measured" not in table

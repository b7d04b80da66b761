"""The report in a browser: its script draws and searches, and it makes no network requests.

The tests use Debian's headless Chromium and inspect the resulting DOM.
"""

from __future__ import annotations

import re
import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from jepsen_like import report
from tests.browser import Browser, needs_browser
from tests.jepsen_like.report.example_runs import failing_run, long_run
from tests.jepsen_like.report.hostile_data import evil_facts
from tests.jepsen_like.report.page_scripts import with_script

pytestmark = needs_browser


class Listener:
    """Counts incoming connections."""

    def __init__(self, listening: socket.socket) -> None:
        self.address: tuple[str, int] = listening.getsockname()
        self.asked = 0
        self.open = True
        self._listening = listening

    def hang_up(self) -> None:
        """Serve until closed."""
        while self.open:
            self._listening.accept()[0].close()
            self.asked += self.open


@pytest.fixture
def browser(tmp_path: Path) -> Browser:
    return Browser(tmp_path)


@pytest.fixture
def listener() -> Iterator[Listener]:
    """A server that counts connections and closes them immediately."""
    with socket.create_server(("127.0.0.1", 0)) as listening:
        server = Listener(listening)
        thread = threading.Thread(target=server.hang_up)
        thread.start()
        yield server
        server.open = False
        socket.create_connection(server.address).close()
        thread.join()


def attributes(document: str) -> str:
    """Return what the page's script wrote on the document's first element."""
    found = re.search(r"<html ([^>]*)>", document)
    assert found is not None
    return found[1]


@pytest.mark.slow
def test_page_supports_search_key_selection_and_paging(browser: Browser) -> None:
    facts = failing_run()
    (bad_key,) = facts.impossible
    use = """
      const seen = document.documentElement.dataset;
      seen.bars = document.querySelectorAll("#explorer-timeline .bar").length;
      seen.bad = document.querySelectorAll("#explorer-timeline .bar.bad").length;
      seen.title = document.getElementById("explorer-title").textContent;
      seen.rows = document.querySelectorAll("#keys-table tbody tr").length;
      const box = document.querySelector(".from-right").getBoundingClientRect();
      const target = document.querySelector(".from-right [data-target]").getBoundingClientRect();
      seen.inSight = target.left > box.left && target.right < box.right;
      const search = document.getElementById("search");
      search.value = "R01";
      search.dispatchEvent(new Event("input"));
      seen.found = document.querySelectorAll("#keys-table tbody tr").length;
      document.querySelector("#keys-table tbody button").click();
      seen.opened = document.getElementById("explorer-title").textContent;
      document.getElementById("page-last").click();
      seen.page = document.getElementById("page").value;
      seen.pages = document.getElementById("pages").textContent;
      document.getElementById("copy").click();
    """
    said = attributes(browser.document(with_script(report.render(facts), use)))
    assert 'data-ready="yes"' in said
    assert "data-error" not in said
    assert 'data-bad="1"' in said
    assert f'data-title="Key {bad_key}"' in said
    assert 'data-rows="20"' in said
    assert 'data-in-sight="true"' in said
    assert 'data-found="10"' in said
    assert re.search(r'data-opened="Key r01\d"', said)
    pages = re.search(r'data-pages="(\d+)"', said)
    assert pages is not None
    assert f'data-page="{pages[1]}"' in said


@pytest.mark.slow
def test_page_with_100_000_operations_is_small_and_loads(
    browser: Browser,
) -> None:
    facts = long_run(100_000, keys=100)
    html = report.render(facts)
    assert len(html.encode()) < 6_000_000
    use = """
      const seen = document.documentElement.dataset;
      seen.elements = document.querySelectorAll("*").length;
      seen.bars = document.querySelectorAll("#explorer-timeline .bar").length;
      seen.operations = JSON.parse(document.getElementById("data").textContent).keys
        .reduce((sum, key) => sum + key[8][0].length, 0);
    """
    said = attributes(browser.document(with_script(html, use)))
    assert 'data-ready="yes"' in said
    assert "data-error" not in said
    assert 'data-operations="100000"' in said
    assert re.search(r'data-bars="[1-9]', said)
    elements = re.search(r'data-elements="(\d+)"', said)
    assert elements is not None
    assert int(elements[1]) < 15_000  # a large DOM makes scrolling slow


@pytest.mark.slow
def test_injected_markup_is_not_executed(
    browser: Browser,
) -> None:
    document = browser.document(report.render(evil_facts()))
    said = attributes(document)
    assert 'data-ready="yes"' in said
    assert "data-error" not in said
    assert "<img" not in document
    assert document.count("<script") == 2


@pytest.mark.slow
def test_content_security_policy_blocks_unescaped_scripts_and_requests(
    browser: Browser, listener: Listener
) -> None:
    port = listener.address[1]
    hole = (
        f'<img src="http://127.0.0.1:{port}/image"><script>bad = 1;'
        'document.documentElement.setAttribute("data-evil", "yes")</script>'
        f'<script src="http://127.0.0.1:{port}/script"></script>'
    )
    html = report.render(evil_facts())
    with_hole = html.replace("</main>", f"</main>{hole}")
    said = attributes(browser.document(with_hole))
    assert "data-evil" not in said
    assert listener.asked == 0
    # The same page without its policy would have done both.
    unguarded = re.sub(r"<meta http-equiv=[^>]*>", "", with_hole)
    assert 'data-evil="yes"' in attributes(browser.document(unguarded))
    assert listener.asked > 0


@pytest.mark.slow
def test_page_shows_verdict_and_violation_without_javascript(browser: Browser) -> None:
    from matplotlib.image import imread

    facts = failing_run()
    html = report.render(facts)
    without = re.sub(r"<script>.*?</script>", "", html, flags=re.DOTALL)
    document = browser.document(without)
    assert "data-ready" not in attributes(document)
    assert facts.sentence in document
    assert document.count('class="bar ok this bad"') == 1
    assert re.search(r'<div id="explorer" hidden="">', document)
    png = browser.directory / "look.png"
    png.write_bytes(browser.picture(without, "1200,1600"))
    picture = imread(png)
    assert picture.shape[:2] == (1600, 1200)
    reds = (picture[:, :, 0] > 0.6) & (picture[:, :, 1] < 0.25) & (picture[:, :, 2] < 0.25)
    assert reds[:200].sum() > 500, "the verdict's edge is in sight"
    line = reds[400:].sum(axis=0).max()
    assert line > 150, "the line at the impossible operation is in sight without scrolling"

"""The tutorial is short and complete. ``test_pages.py`` runs the page itself."""

from tests.docs.pages import ROOT

PAGE = (ROOT / "docs" / "tutorial.md").read_text(encoding="utf-8")
SOURCES = [
    (ROOT / "examples" / "shop" / name).read_text(encoding="utf-8")
    for name in ("shop.py", "app.py", "test_shop.py")
]


def test_tutorial_service_and_its_test_have_under_150_lines() -> None:
    assert "".join(SOURCES).count("\n") < 150


def test_tutorial_shows_the_whole_service_in_at_most_1400_words() -> None:
    assert all(source in PAGE for source in SOURCES)
    assert len(PAGE.split()) <= 1400

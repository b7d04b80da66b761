"""Prose is wrapped at 120 columns, so that a change is easy to review."""

from tests.docs.pages import markdown_files
from tests.docs.wrapping import wrap

WORD = "x" * 115


def test_prose_of_every_page_is_wrapped() -> None:
    unwrapped = [page for page in markdown_files() if wrap(text := page.read_text("utf-8")) != text]
    assert unwrapped == [], "run: python -m tests.docs.wrapping"


def test_long_line_is_wrapped_without_splitting_a_link_or_starting_a_list() -> None:
    assert wrap(f"- {WORD} [a b](c)\n- d\n") == f"- {WORD}\n  [a b](c)\n- d\n"
    assert wrap(f"{WORD} `a b`\nc\n") == f"{WORD}\n`a b` c\n"
    assert wrap(f"{WORD} step 2. Then\n") == f"{WORD}\nstep 2. Then\n"


def test_tables_comments_and_code_are_not_wrapped() -> None:
    text = f"| {WORD} | more |\n\n<!-- {WORD} -->\n```text\n\n{WORD} {WORD}\n```\n"
    assert wrap(text) == text

"""The wrapping of Markdown prose. ``python -m tests.docs.wrapping`` applies it to every page.

Tables, headings, comments and fenced blocks stay as they are, and so does a paragraph that fits.
A link or a code span is never split, so that a search finds it.
"""

from __future__ import annotations

import re

from tests.docs.pages import FENCED, markdown_files

COLUMNS_MAX = 120

_MARKER = r"(?:[-*+]|\d+\.) "
_PROSE_LINE = r"(?! *(?:\||#+ |<!--)) *\S.*"
_PARAGRAPH = re.compile(
    rf"(?s:{FENCED.pattern})|(?P<prose>^{_PROSE_LINE}(?:\n(?! *(?:{_MARKER}|```)){_PROSE_LINE})*)",
    re.MULTILINE,
)
# A word such as "2." stays with the previous one, because it would start a list on a new line.
_WORD = re.compile(rf"(?:\[(?:`[^`]*`|[^]`])*\]\([^)]*\)|`[^`]*`|\S| (?={_MARKER}|[#>|]))+")


def wrap_paragraph(paragraph: str) -> str:
    prefix = re.match(rf" *(?:{_MARKER})?", paragraph)[0]
    first, *words = _WORD.findall(re.sub(r" *\n *", " ", paragraph.removeprefix(prefix)))
    lines = [prefix + first]
    for word in words:
        if len(f"{lines[-1]} {word}") <= COLUMNS_MAX:
            lines[-1] += f" {word}"
        else:
            lines.append(" " * len(prefix) + word)
    return "\n".join(lines)


def wrap(text: str) -> str:
    def replace(match: re.Match[str]) -> str:
        fits = all(len(line) <= COLUMNS_MAX for line in match[0].splitlines())
        return wrap_paragraph(match[0]) if match["prose"] and not fits else match[0]

    return _PARAGRAPH.sub(replace, text)


if __name__ == "__main__":
    for page in markdown_files():
        page.write_text(wrap(page.read_text("utf-8")), "utf-8")

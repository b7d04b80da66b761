"""The edits that a page tells its reader to make in a file, as directives in front of blocks.

- ``save: NAME``: the block is the whole file.
- ``insert: NAME above TEXT``: the block is a new top-level definition, in front of that text.
- ``edit: NAME``: the block is a diff. A line that begins with ``@@`` starts the next hunk.
"""

from __future__ import annotations

import re

from tests.docs.pages import Block, PageInvalid


def edited_file(block: Block) -> str | None:
    """Return the name of the file that a block changes, if it changes one."""
    for key in ("save", "insert", "edit"):
        if key in block.comments:
            return block.comments[key].split()[0]
    return None


def after_edit(block: Block, content: str) -> str:
    """Return a file's content after the block's edit.

    Raises:
        PageInvalid: The place of the edit is missing or ambiguous.
    """
    if "save" in block.comments:
        return block.text
    if "insert" in block.comments:
        anchor = block.comments["insert"].partition(" above ")[2]
        return _replace_once(block, content, anchor, f"{block.text}\n\n{anchor}")
    for hunk in filter(None, re.split(r"^@@.*\n", block.text, flags=re.MULTILINE)):
        content = _replace_once(block, content, _side(hunk, without="+"), _side(hunk, without="-"))
    return content


def _side(hunk: str, *, without: str) -> str:
    return "".join(f"{line[1:]}\n" for line in hunk.splitlines() if not line.startswith(without))


def _replace_once(block: Block, content: str, old: str, new: str) -> str:
    if (count := content.count(old)) != 1:
        raise PageInvalid(f"line {block.line}: the file has this text {count} times:\n{old}")
    return content.replace(old, new)

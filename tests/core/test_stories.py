"""Each scenario file matches the trace that its directives produce."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.core.story import STORIES, play


@pytest.mark.parametrize("path", sorted(STORIES.glob("*.txt")), ids=lambda path: path.stem)
def test_story_is_told_as_it_happens(path: Path) -> None:
    told = path.read_text()
    assert play(told) == told

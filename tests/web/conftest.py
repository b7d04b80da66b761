"""Fixtures for the tests of bookmarks."""

import pytest

from paxos.client.bookmark import Bookmark


@pytest.fixture
def barriers(monkeypatch):
    """The barriers that bookmarks have caused."""
    calls, catch_up = [], Bookmark.catch_up
    monkeypatch.setattr(Bookmark, "catch_up", lambda *args: calls.append(1) or catch_up(*args))
    return calls

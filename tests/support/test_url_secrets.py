"""The removal of secrets from the URLs in a text."""

from __future__ import annotations

import pytest

from paxos.support.url_secrets import hide_url_secrets


@pytest.mark.parametrize(
    ("text", "hidden"),
    [
        ("bus://me:p@ss@host:1/a: refused", "bus://***@host:1/a: refused"),
        ("(ws://a/1?key=x,y;z: no; ws://b#key)", "(ws://a/1?***: no; ws://b?***)"),
        ("has bus://u:p@a?k=1,bus://b,bus://u:p@c.", "has bus://***@a?***,bus://b,bus://***@c."),
        ("bus://a,bus://b?k=1", "bus://a,bus://b?***"),
        ("'bus://[::1]:7?k=a@b' is wrong", "'bus://[::1]:7?***' is wrong"),
    ],
)
def test_credentials_and_queries_are_hidden(text, hidden):
    assert hide_url_secrets(text) == hidden
    assert hide_url_secrets(hidden) == hidden


@pytest.mark.parametrize("text", ["https://shop/?page=2", "is ws://a/1 up? ask me@home", "why?"])
def test_other_text_is_kept(text):
    assert hide_url_secrets(text) == text

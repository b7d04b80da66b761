"""The mapping between binary keys and text keys."""

from itertools import product

import pytest

from statemachines.edge_config.kv.keys import is_path, key_to_text, text_to_key

GREATEST = "\U0010ffff"
PIECES = [
    *(b"\0", b"/", b"\x7f", b"\x80", b"\xc3", b"\xc3\xa9", b"\xe0\x80", b"\xed\x9f\xbf"),
    *(b"\xed\xa0\x80", b"\xee\x80\x80", b"\xf4\x8f\xbf", GREATEST.encode(), b"\xf4\x90", b"\xff"),
]


def test_key_mapping_keeps_order_and_is_reversible_even_for_invalid_utf8():
    keys = sorted({b"".join(each) for count in range(4) for each in product(PIECES, repeat=count)})
    texts = [key_to_text(key) for key in keys]
    assert texts == sorted(set(texts))
    assert [text_to_key(text.encode().decode()) for text in texts] == keys


@pytest.mark.parametrize("text", ["a", "/a", "a//é/", "a\0", f"a{GREATEST}b{GREATEST}"])
def test_valid_utf8_key_is_stored_unescaped(text):
    assert key_to_text(text.encode()) == text


def test_native_key_that_resembles_an_escape_is_reported_as_utf8():
    text = f"a{GREATEST * 2}€"
    assert text_to_key(text) == text.encode()


def test_is_path_accepts_only_well_formed_path_keys():
    assert is_path("a/b")
    assert not any(map(is_path, ["/a", "a/", "a//b", "a\n", "", "a" * 1025]))

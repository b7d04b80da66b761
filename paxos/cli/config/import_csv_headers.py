"""Header detection for CSV imports: known column names, and rows that only look like a header."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Sequence


def _normalize_name(text: str) -> str:
    """Return ``text`` without case, accents and surrounding punctuation."""
    decomposed_text = unicodedata.normalize("NFKD", text.casefold())
    return "".join(each for each in decomposed_text if not unicodedata.combining(each)).strip(
        " \t\xa0#:*."
    )


def _split_words(text: str) -> set[str]:
    return set(re.split(r"[\W_]+", _normalize_name(text)))


_KEY_NAMES = frozenset(
    _normalize_name(
        "key keys name names path paths setting settings parameter parameters param property"
        " properties option options variable variables attribute field item"
        " schlüssel schluessel einstellung eigenschaft pfad bezeichnung clé clef nom paramètre"
        " clave llave nombre parámetro chave nome chiave sleutel naam instelling nyckel namn nøgle"
        " nøkkel navn avain nimi klucz nazwa parametr klíč kľúč název ključ kulcs név cheie nume"
        " anahtar parametre kunci nama khóa κλειδί όνομα ключ имя параметр название назва"
        " 键 鍵 键名 名称 名稱 参数 參數 キー 名前 項目 키 이름 مفتاح المفتاح מפתח कुंजी คีย์"
    ).split()
)
_VALUE_NAMES = frozenset(
    _normalize_name(
        "value values val wert werte valeur valeurs valor valores valore valori waarde värde værdi"
        " verdi arvo wartość hodnota vrednost vrijednost érték valoare değer nilai τιμή значение"
        " значення стойност 值 値 数值 參數值 参数值 設定値 값 قيمة القيمة ערך मान ค่า"
    ).split()
)
_TEXT_COLUMN_NAMES = frozenset(
    {"", "unit", "units", "comment", "comments", "note", "notes", "description", "type"}
)


def find_key_value_columns(cells: Sequence[str]) -> tuple[int, int] | None:
    """Return the positions of the key column and the value column, if ``cells`` names both."""
    names = [_normalize_name(cell) for cell in cells]
    key, value = _find_column(names, "key", _KEY_NAMES), _find_column(names, "value", _VALUE_NAMES)
    return None if key is None or value is None else (key, value)


def _find_column(
    names: Sequence[str], preferred_name: str, known_names: frozenset[str]
) -> int | None:
    candidates = {preferred_name} if preferred_name in names else known_names
    positions = [position for position, name in enumerate(names) if name in candidates]
    return positions[0] if len(positions) == 1 else None


def is_text_column(column: str) -> bool:
    """Whether a column with this name normally holds text, such as a unit or a comment."""
    return _normalize_name(column) in _TEXT_COLUMN_NAMES


def could_be_header(key: str, value: str) -> bool:
    """Return False if the first row is clearly data: it has a path, a number or a boolean."""
    if _normalize_name(value) in _VALUE_NAMES and _split_words(key) & _KEY_NAMES:
        return True  # as in ``Key/Path,Value``
    if "/" in key.replace(" / ", " ") or not key[:1].isalpha():
        return False
    is_label = re.fullmatch(r"[^\W\d][^/:@.\n]*", value) is not None
    return not value or (is_label and value.casefold() not in {"true", "false", "yes", "no"})


def looks_like_header(key: str, value: str, other_keys: Sequence[str]) -> bool:
    """Return whether an ambiguous first row looks like a title or a header with unknown names.

    For example, a capitalized row above lower-case keys is a header, but ``owner,alice`` is data.
    """
    key_words, value_words = _split_words(key), _split_words(value)
    if _normalize_name(value) in _VALUE_NAMES or (
        key_words & _KEY_NAMES and value_words & _VALUE_NAMES
    ):
        return True
    if not other_keys:
        return False
    if " " in key and not any(" " in other for other in other_keys):
        return True
    if len(other_keys) > 1 and all("/" in other for other in other_keys):
        return True
    # "Not lower case" includes scripts that have no case.
    is_capitalized = not key[:1].islower() and not value[:1].islower()
    return is_capitalized and all(other[:1].islower() for other in other_keys)

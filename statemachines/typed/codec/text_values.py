"""Codecs for the values that are stored as text: URLs, IP addresses, paths and secrets.

The text does not depend on the version of Python or pydantic, because replicas may differ in both.
No error repeats a value, because a URL can include a password. pydantic is never imported here.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from ipaddress import (
    IPv4Address,
    IPv4Interface,
    IPv4Network,
    IPv6Address,
    IPv6Interface,
    IPv6Network,
)
from pathlib import Path, PosixPath, PurePath, PurePosixPath, PureWindowsPath
from typing import Any, NamedTuple

from statemachines.typed.codec.arms import Schema
from statemachines.typed.values.caching import cache_by_class
from statemachines.typed.values.encoding import Mismatch, Secret

_IP_CLASSES = (IPv4Address, IPv4Interface, IPv4Network, IPv6Address, IPv6Interface, IPv6Network)
_PATH_KINDS = {
    **dict.fromkeys((Path, PosixPath, PurePath, PurePosixPath), "Path"),
    PureWindowsPath: "PureWindowsPath",
}


class TextCodec(NamedTuple):
    """The first members of a ``Serializer``, whose module depends on this one."""

    pack: Callable[[Any], Any]
    unpack: Callable[[Any], Any]
    schema: Schema


def text_codec(cls: type) -> TextCodec | None:
    """Return the codec for such a class, or None for any other."""
    bases = [each.__name__ for each in cls.__mro__ if each.__module__.startswith("pydantic")]
    if cls in _IP_CLASSES:
        return _make_codec(cls, cls.__name__, _format_ip, cls)
    if cls in _PATH_KINDS:
        return _make_codec(value_class(cls), _PATH_KINDS[cls], str, cls)
    if "_BaseUrl" in bases or "_BaseMultiHostUrl" in bases:
        return _make_codec(cls, "URL", str, partial(_load_url, cls, "_BaseUrl" in bases))
    if "Url" in bases or "MultiHostUrl" in bases:  # all URLs before pydantic 2.10
        return _make_codec(cls, "URL", str, cls)
    if "SecretStr" in bases or "SecretBytes" in bases:
        return _secret_codec(cls, str if "SecretStr" in bases else bytes)
    return None


_cached_codec: Callable[[type], TextCodec | None] = cache_by_class(text_codec)


def as_plain(value: Any) -> Any:
    """Return the plain data of such a value, and any other value as it is."""
    codec = _cached_codec(type(value))
    return value if codec is None else codec.pack(value)


def value_class(cls: Any) -> Any:
    """Return the class of the instances that calling a class creates."""
    return type(cls()) if cls in _PATH_KINDS else cls


def _check_class(value: Any, cls: type) -> Any:
    if type(value) is cls:
        return value
    raise Mismatch(
        f"this {type(value).__name__} is not {cls.__name__}: convert it with {cls.__name__}(...)"
    )


def _make_codec(
    cls: type, kind: str, to_text: Callable[[Any], str], from_text: Callable[[str], Any]
) -> TextCodec:
    def unpack(plain: Any) -> Any:
        if type(plain) is str:
            with suppress(ValueError):
                return from_text(plain)
        raise Mismatch(f"this {type(plain).__name__} is not a valid {cls.__name__}")

    return TextCodec(lambda value: to_text(_check_class(value, cls)), unpack, {"text": kind})


def _format_ip(value: Any) -> str:
    address = getattr(value, "network_address", value)
    if value.version == 4:
        text = ".".join(map(str, address.packed))
    else:  # not ``str``, which has changed for IPv4-mapped addresses in Python 3.13
        text = address.packed.hex(":", 2) + (f"%{address.scope_id}" if address.scope_id else "")
    network = getattr(value, "network", value)
    return f"{text}/{network.prefixlen}" if hasattr(network, "prefixlen") else text


# --- URLs -----------------------------------------------------------------------------------------


def _load_url(cls: Any, has_one_host: bool, text: str) -> Any:
    """Create a URL with exactly this text. Its constructor would validate and normalize it."""
    core = sys.modules["pydantic_core"]
    parsed = None
    with suppress(ValueError):
        parsed = (core.Url if has_one_host else core.MultiHostUrl)(text)
    url = object.__new__(cls)
    if parsed is not None and str(parsed) == text:
        url._url = parsed
    else:
        url._url = pinned = _PinnedUrl(text)
        pinned.parsed = parsed
        url.__deepcopy__ = lambda _: _load_url(cls, has_one_host, text)  # pydantic's validates
    return url


class _PinnedUrl(str):
    """Takes the place of a parsed URL whose text this host's pydantic would change or reject."""

    __slots__ = ("parsed",)

    parsed: Any

    def __eq__(self, other: object) -> bool:
        return str(self) == str(other)

    def __hash__(self) -> int:
        return hash(str(self) if self.parsed is None else self.parsed)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") or name == "parsed" or self.parsed is None:
            raise AttributeError(f"this host's pydantic cannot parse the URL, so it has no {name}")
        return getattr(self.parsed, name)


# --- secrets --------------------------------------------------------------------------------------


def _secret_codec(cls: type, kind: type[str | bytes]) -> TextCodec:
    def pack(value: Any) -> Any:
        content: Any = _check_class(value, cls).get_secret_value()
        if type(content) is not kind:
            raise Mismatch(
                f"this {cls.__name__} holds {type(content).__name__}, not {kind.__name__}"
            )
        return Secret(content)

    def unpack(plain: Any) -> Any:
        if type(plain) is not Secret or type(plain.content) is not kind:
            raise Mismatch(f"this {type(plain).__name__} is not {cls.__name__}")
        return cls(plain.content)

    return TextCodec(pack, unpack, {"secret": kind.__name__})

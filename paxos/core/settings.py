"""The declaration of a tuning key.

Its entry in ``cluster.toml``, its argument, flag and variable, its validation and its row in the
manual are all derived from that declaration.
"""

from __future__ import annotations

from dataclasses import field
from typing import Literal

SettingKind = Literal["count", "bytes", "seconds", "address", "networks", "origins", "proxy"]


def setting[T](
    default: T,
    kind: SettingKind | tuple[str, ...],
    comment: str,
    *,
    omit_default: bool = False,
    secret: bool = False,
) -> T:
    """Return a dataclass field that is also a key of ``cluster.toml``.

    Args:
        default: The value if the key is absent.
        kind: The kind of value, or the strings that are allowed.
        comment: The description in Markdown, for the manual and for the comment in the file.
        omit_default: Whether the default is written as a comment. Every new setting needs this, so
            that a node can still read the file after a downgrade.
        secret: Whether the value is kept out of ``repr``, error messages and the status.
    """
    metadata = {"kind": kind, "comment": comment, "omit_default": omit_default, "secret": secret}
    return field(default=default, repr=not secret, metadata=metadata)


def variable_of(name: str) -> str:
    """Return the environment variable of a setting."""
    return f"PAXOS_{name.upper()}"

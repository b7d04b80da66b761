"""The named rules of the specifications. This file needs only the standard library."""

from __future__ import annotations

import hashlib
import re
from pathlib import Path

SPECIFICATIONS = sorted(Path(__file__).parent.glob("*.ivy"))

_RULE = re.compile(r"\S  # rule: (\w+)$")


def rule_of(line: str) -> str:
    """Return the name of the rule on a line, or ""."""
    match = _RULE.search(line)
    return match[1] if match else ""


def rules_in(path: Path) -> dict[str, int]:
    """Return the index of each rule's line."""
    lines = path.read_text().splitlines()
    return {rule: index for index, line in enumerate(lines) if (rule := rule_of(line))}


def translation_of(path: Path) -> Path:
    """Return the file in which the simulator has a specification's actions."""
    return path.parents[1] / "jepsen_like" / "traces" / f"{path.stem}_spec.py"


def digest_of(path: Path) -> str:
    """Return the digest that the translation of a specification records."""
    return hashlib.sha256(path.read_bytes()).hexdigest()[:16]


def with_checksum(source: str) -> str:
    """Return a translation with a last line that reveals an edit by hand, even without Ivy."""
    return f"{source}\n# checksum: {hashlib.sha256(source.encode()).hexdigest()[:16]}\n"

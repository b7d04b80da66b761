"""Detection of the optional libraries that reports need.

The check does not import them. Callers run it at startup, and importing matplotlib is slow.
"""

from __future__ import annotations

from importlib.util import find_spec

from paxos.core.errors import PaxosError

REQUIRED_LIBRARIES = ("jinja2", "matplotlib")


class ReportUnavailable(PaxosError):
    """A library needed for reports is not installed. The message gives the install command."""


def available() -> str | None:
    """Return None if reports can be rendered, or else a message that says what to install."""
    missing = [name for name in REQUIRED_LIBRARIES if find_spec(name) is None]
    if not missing:
        return None
    return f"a report needs {' and '.join(missing)}: pip install {' '.join(missing)}"


def require() -> None:
    """Check that reports can be rendered.

    Raises:
        ReportUnavailable: A library is missing.
    """
    problem = available()
    if problem is not None:
        raise ReportUnavailable(problem)

"""The names that releases made public, as recorded in ``names-*.txt``. Never edit those files.

``names-0.9.0-reference.txt`` has the entries of that release's reference, and
``names-0.9.0-other.txt`` what releases up to it made public elsewhere, such as in their examples.

As a program, this prints the public names that are not recorded yet, for the next file.
"""

from __future__ import annotations

from pathlib import Path

from docs.public_names import PUBLIC, entries


def released_names(pattern: str = "*") -> list[str]:
    """Return the recorded names, such as ``paxos:Node.client``."""
    files = sorted(Path(__file__).parent.glob(f"names-{pattern}.txt"))
    return [name for file in files for name in file.read_text("utf-8").split()]


if __name__ == "__main__":
    listed = {each.path for each in entries() if each.status in PUBLIC}
    print(*sorted(listed.difference(released_names())), sep="\n")

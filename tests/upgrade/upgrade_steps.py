"""The edits that the previous release's manual needs to run on this tree, by page.

Nothing else may differ. Replace the lists when you record a release.
"""

from __future__ import annotations

from typing import NamedTuple


class Edit(NamedTuple):
    """A replacement of text that occurs once in a page.

    Attributes:
        reason: For an upgrade step, a quotation from ``CHANGELOG.md``.
    """

    old: str
    new: str
    reason: str


_SILENT_SITES = "Name the sites that cannot answer"

UPGRADE_STEPS: dict[str, list[Edit]] = {
    "docs/edge/fleet.md": [
        Edit(
            "--canary site-1 --stages",
            "--canary site-1 --allow-silent site-1 --stages",
            _SILENT_SITES,
        ),
    ],
}
"""Changes of commands and programs. Each is a step that the changelog gives."""

CHANGED_OUTPUT: dict[str, list[Edit]] = {
    "docs/edge/fleet.md": [
        Edit("bad     -         -    -  ", "bad     -         ...  ...", "It shows the ages."),
        Edit("-    -          cam-4", "-    ...        cam-4", "It shows the age of a report."),
        Edit("-    -          cam-1", "-    ...        cam-1", "It shows the age of a report."),
        Edit("or continue anyway with", "or continue with", "The hint is shorter."),
    ],
    "docs/internals/verification.md": [
        Edit("... membership changes\n", "... membership changes; ...\n", "It counts more."),
    ],
    "docs/operate/tls.md": [
        Edit(
            "copy ca/tls/revoked.txt to the machine of every node\n"
            "unless a cluster.toml names it, each must run with PAXOS_TLS_REVOKED=THE_COPY\n",
            "",
            "The cluster stores the revocation, so there is no file to copy.",
        ),
    ],
    "docs/operate/upgrade.md": [
        Edit("1     ...  up to 12", "1     ...  up to 13", "There is a new feature level."),
        Edit("at feature level 12; nothing", "at feature level 13; nothing", "The same."),
    ],
}
"""Changes of what a command prints, which leave every command and program as it was."""

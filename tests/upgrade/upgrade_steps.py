"""The edits that the previous release's manual and examples need to run on this tree, by file.

Nothing else may differ. Replace the lists when you record a release.
"""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import NamedTuple


class Edit(NamedTuple):
    """A replacement of text that occurs once in a file, and why it is needed."""

    old: str
    new: str
    reason: str


UPGRADE_STEPS: dict[str, list[Edit]] = {
    "docs/edge/fleet.md": [
        Edit(
            "--canary site-1 --stages",
            "--canary site-1 --allow-silent site-1 --stages",
            "A silent canary stops a rollout, unless the command names it.",
        ),
        Edit(
            'canary=["site-7"], soak=0',
            'canary=["site-7"], sites=["site-7", "site-8"], soak=0',
            "A site that stays bad stops a rollout, so the program leaves out sites 9 and 10.",
        ),
    ],
    "examples/extending/own_loop.py": [
        Edit(
            "import paxos\n",
            "import paxos\nfrom paxos.upgrade.executor import OldExecutor\n",
            "Its log begins at feature level 11.",
        ),
        Edit("limits=LIMITS,\n", "limits=LIMITS, executor_class=OldExecutor\n", "The same."),
        Edit("[peer], feature=MEMBERS.feature", "[peer], feature=13", "The peers support 13."),
        Edit("[node], feature=MEMBERS.feature", "[node], feature=13", "The same."),
        Edit(
            "start(2)\n",
            "start(2)\nwhile now.monotonic < 5: step()\n",
            "It handles no `Redirect`, so it waits for the raise to level 12.",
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
    "docs/operate/acl.md": [
        Edit(
            "granted: everyone read\n",
            "...\ngranted: everyone read\n",
            "The first grant also keeps the rights of nodes and administrators.",
        ),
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


def edited(text: str, edits: list[Edit]) -> str:
    for old, new, _ in edits:
        assert text.count(old) == 1, old
        text = text.replace(old, new)
    return text


def copy_with_edits(source: Path, copy: Path) -> None:
    """Fill ``copy`` with the edited manual and examples of ``source``, and links to the rest."""
    for entry in source.iterdir():
        if entry.name in ("docs", "examples"):
            shutil.copytree(entry, copy / entry.name)
        elif entry.is_file():
            shutil.copy(entry, copy)
        else:
            (copy / entry.name).symlink_to(entry)
    for name, edits in (*UPGRADE_STEPS.items(), *CHANGED_OUTPUT.items()):
        (copy / name).write_text(edited((copy / name).read_text("utf-8"), edits), "utf-8")

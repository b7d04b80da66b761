"""Copies of data directories that a node takes for the original."""

import shutil

from paxos.storage.end_mark import END_MARK_NAME, allow_any_location
from paxos.storage.read_only import read_directory


def take_disk_snapshot(source, target):
    """Copy a directory as a snapshot of its disk would. A node would refuse a plain file copy."""
    shutil.copytree(source, target)
    for mark in target.rglob(END_MARK_NAME):
        allow_any_location(mark.parent, read_directory(mark.parent).identity)

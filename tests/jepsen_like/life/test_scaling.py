"""The constants that a life-cycle run shortens exist, and its small disk fills up."""

import os
import shutil
from importlib import import_module

from jepsen_like.life.programs import scaling


def test_every_shortened_constant_is_below_that_of_the_library():
    for module, values in scaling.CONSTANTS.items():
        for name, value in values.items():
            assert value < getattr(import_module(module), name)


def test_small_disk_has_the_space_that_its_files_leave(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "statvfs", os.statvfs)  # restores it afterward
    monkeypatch.setenv(scaling.SMALL_DISK_VARIABLE, str(tmp_path))
    scaling.shrink_disk()
    (tmp_path / "log").write_bytes(bytes(1000))
    assert shutil.disk_usage(tmp_path).free == scaling.SMALL_DISK_BYTES - 1000

"""Loads a node's own copy of the shop. A ``PYTHONPATH`` per copy would defeat ``tests.forks``."""

import os
import sys
from importlib import import_module


def machine():
    sys.path.insert(0, os.environ["SHOP_CODE"])
    return import_module("deployed_shop").machine()

"""The import path ``paxos.typed``, an alias of ``statemachines.typed``."""

import sys

import statemachines.typed
from statemachines.typed import *  # noqa: F403 - for type checkers, which do not see the alias

sys.modules[__name__] = statemachines.typed

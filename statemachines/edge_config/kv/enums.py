"""The enums of etcd's requests, with etcd's names and numbers.

A replica needs only these, and starts faster without the dataclasses in ``types``.
"""

from enum import IntEnum


class SortOrder(IntEnum):
    """The direction of a range's order. ``NONE`` is ascending."""

    NONE = 0
    ASCEND = 1
    DESCEND = 2


class SortTarget(IntEnum):
    """The field by which a range is sorted. Ties are in ascending key order."""

    KEY = 0
    VERSION = 1
    CREATE = 2
    MOD = 3
    VALUE = 4


class CompareTarget(IntEnum):
    """The field that a ``Compare`` tests."""

    VERSION = 0
    CREATE = 1
    MOD = 2
    VALUE = 3
    LEASE = 4


class CompareResult(IntEnum):
    """The operator of a ``Compare``."""

    EQUAL = 0
    GREATER = 1
    LESS = 2
    NOT_EQUAL = 3

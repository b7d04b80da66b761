"""The cache for what is derived from the user's classes."""

from functools import lru_cache

cache_by_class = lru_cache(4096)
"""Decorates a function of a class. Each function gets its own cache.

The size is limited because an entry keeps its class and that class's module alive, and a test
suite or a notebook can define new classes without end. Weak keys would not help: most results
refer to their class.
"""

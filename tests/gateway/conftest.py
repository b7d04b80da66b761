"""Shared pytest hooks for the gateway tests."""

# Runs async tests under trio.
from tests.runtime.conftest import pytest_pyfunc_call as pytest_pyfunc_call

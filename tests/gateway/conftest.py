"""What the tests of the gateway share."""

# Runs async tests under trio.
from tests.runtime.conftest import pytest_pyfunc_call as pytest_pyfunc_call

"""Run async tests under trio, with the fixtures of the runtime tests."""

from tests.runtime.conftest import (  # noqa: F401 - pytest finds them by name
    autojump_clock,
    memory_cluster,
    pytest_pyfunc_call,
    short_lived_path,
)

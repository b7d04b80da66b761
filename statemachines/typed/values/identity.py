"""The only use of ``id`` in replicated code."""


def identity(value: object) -> int:
    """Return a dictionary key that stands for ``is``. Its value must not affect any result."""
    return id(value)

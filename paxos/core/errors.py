"""What the core raises: at a caller's nonsense and its own broken invariants, never at a peer's."""

from __future__ import annotations


class CopyableError(Exception):
    """An error that process pools and task queues can hand to another process.

    Python would call the class with the error's text, which is not what most of ours are made of.
    """

    def __reduce__(self) -> tuple[object, ...]:
        return _copy_of, (type(self), self.args), self.__dict__


def _copy_of(kind: type[Exception], args: tuple[object, ...]) -> Exception:
    return kind.__new__(kind, *args)


class PaxosError(CopyableError):
    """Base of every error this library raises on purpose."""


class ConfigurationInvalid(PaxosError):
    """A configuration that cannot be safe or cannot be understood; the text says why."""


class InvariantBroken(PaxosError):
    """The node found that it broke its own rules. It must stop: nothing it says can be trusted."""


class StatesDiffer(InvariantBroken):
    """This node's state is not that of others. Either may be right, so its data must be kept."""


def ensure(condition: object, text: str) -> None:
    """Stop the node unless ``condition`` holds. Survives ``python -O``, unlike ``assert``.

    Raises:
        InvariantBroken: The condition is false.
    """
    if not condition:
        raise InvariantBroken(text)

"""The ``Violation`` exception and the names of the invariants."""

from __future__ import annotations

from jepsen_like.sim.exception_site import raised_by

NAMES = {
    0: "a replica never raises",
    1: "at most one value is chosen for a slot",
    2: "a promise never decreases",
    3: "a ballot has one proposer and one value per slot",
    4: "what is chosen is proposed again",
    5: "the log has no gap",
    6: "equal slots, equal state",
    7: "durable before visible",
    8: "quorums are sets of voters",
    9: "exactly once",
    10: "what was done stays done",
    11: "linearizable",
    12: "watches deliver in order, once",
    13: "a healed cluster works",
    14: "no vote after a failed sync",
    15: "the same seed, the same trace",
    16: "everything held is bounded",
    17: "time is elapsed time, and dates are dates",
    18: "no answer is older than it says",
    19: "nobody does more than the log allows",
}


class Violation(BaseException):
    """An invariant is violated.

    This is not an ``Exception``, because a replica converts every ``Exception`` from a state
    machine into a result, and some checkers run inside a state machine wrapper.

    Attributes:
        number: The invariant's number in docs/invariants.md.
        text: A description of the violation.
    """

    def __init__(self, number: int, text: str, rule: str = "") -> None:
        super().__init__(f"I{number} ({NAMES[number]}): {text}")
        self.number = number
        self.text = text
        self._rule = rule

    @property
    def rule(self) -> str:
        """An identifier of the violated rule within the invariant.

        Violations of the same rule are treated as the same bug.
        """
        return self._rule if self.__cause__ is None else raised_by(self.__cause__)


def require(condition: object, number: int, text: str, *facts: object) -> None:
    """Raise a violation of invariant ``number`` unless ``condition`` holds.

    Args:
        condition: The condition that must be true.
        number: The invariant's number.
        text: The violation message, with ``{}`` for each of ``facts``.
        facts: Values that are formatted only on failure.
    """
    if not condition:
        kinds = ", ".join(type(fact).__name__ for fact in facts)
        raise Violation(number, text.format(*facts), f"{text} ({kinds})")

"""The ``Violation`` exception and the names of the invariants."""

from __future__ import annotations

from jepsen_like.sim.exception_site import exception_site
from paxos.core.errors import Abort

INVARIANT_NAMES = {
    0: "a replica never raises",
    1: "at most one value is chosen for a slot",
    2: "a promise never decreases",
    3: "a ballot has one proposer and one value per slot",
    4: "higher ballots propose the chosen value",
    5: "the log has no gap",
    6: "replicas at the same slot have equal state",
    7: "a vote is durable before it is sent",
    8: "quorums are sets of voters",
    9: "each request is applied at most once",
    10: "acknowledged writes are never lost",
    11: "histories are linearizable",
    12: "watches deliver events in order, exactly once",
    13: "the cluster makes progress once faults end",
    14: "no vote after a failed fsync",
    15: "the same seed produces the same trace",
    16: "queues and tables stay within their limits",
    17: "elapsed time and the calendar follow the clocks",
    18: "no response is older than its reported age",
    19: "requests are authorized according to the ACL",
    20: "a state machine version takes effect at one slot, once every member supports it",
    21: "the configuration store follows etcd's semantics for keys and leases",
    22: "two clients never both believe that they hold a lock",
    23: "a worker claims the most urgent task that it may run",
    24: "each occurrence of a schedule creates one task",
    25: "no ready task waits for long beside an idle worker",
    26: "a committed command creates each task that it enqueues exactly once",
    27: "an idempotency key applies one command once",
    28: "load causes no election and ends no lease",
    29: "a healthy quorum makes progress while a fault continues",
    30: "the run is a behavior of the specifications",
    31: "nothing is served under the rules of an old feature level",
    32: "no group of tasks exceeds its limit, and no kind its rate",
    33: "no limit strands a task",
    34: "a failed task has one reaction, and a cancelled one no running subtask",
    35: "a deferral uses no attempt, and a task's log has each line once",
}


class Violation(Abort):
    """An invariant is violated.

    This is an ``Abort``, because a replica converts every other exception from a state
    machine into a result, and some checkers run inside a state machine wrapper.

    Attributes:
        number: The invariant's number in docs/internals/verification.md.
        text: A description of the violation.
    """

    def __init__(self, number: int, text: str, rule: str = "") -> None:
        super().__init__(f"I{number} ({INVARIANT_NAMES[number]}): {text}")
        self.number = number
        self.text = text
        self._rule = rule

    @property
    def rule(self) -> str:
        """An identifier of the violated rule within the invariant.

        Violations of the same rule are treated as the same bug.
        """
        return self._rule if self.__cause__ is None else exception_site(self.__cause__)


def require(condition: object, number: int, text: str, *args: object) -> None:
    """Raise a violation of invariant ``number`` unless ``condition`` holds.

    Args:
        condition: The condition that must be true.
        number: The invariant's number.
        text: The violation message, with ``{}`` for each of ``args``.
        *args: Values that are formatted only on failure.
    """
    if not condition:
        kinds = ", ".join(type(arg).__name__ for arg in args)
        raise Violation(number, text.format(*args), f"{text} ({kinds})")

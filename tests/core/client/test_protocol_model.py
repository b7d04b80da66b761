"""The sans-I/O client against a faulty model cluster, and mutants that the model must detect."""

from __future__ import annotations

import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis.stateful import run_state_machine_as_test

from paxos.core.client.events import ClientEffect, Refused, Unknown
from paxos.core.client.protocol import Client
from paxos.core.client.queries import Query
from paxos.core.client.requests import CommandBatch, Session
from paxos.core.messages import Results
from tests.core.client.model import ClientMachine

pytestmark = pytest.mark.uncounted


@pytest.mark.slow
def test_client_invariants_hold_under_random_faults() -> None:
    run_state_machine_as_test(
        ClientMachine,
        settings=settings(stateful_step_count=50, suppress_health_check=list(HealthCheck)),
    )


# --- mutants that the model must detect -----------------------------------------------------------


class SwapsResults(Client):
    """Results are matched to the wrong requests."""

    def _handle_results(self, message: Results, now: float, out: list[ClientEffect]) -> None:
        datas = [result.data for result in message.results]
        moved = [each._replace(data=data) for each, data in zip(message.results, datas[::-1])]  # noqa: B905
        super()._handle_results(Results(message.session, tuple(moved)), now, out)


class ReportsUnknownAsRefused(Client):
    """A command that was sent and has no answer is reported as refused."""

    def _timeout_outcome(self, entry: CommandBatch | Query, now: float) -> Refused | Unknown:
        return Refused("no answer")


class ForgetsLostAttempts(Client):
    """A retry of a command whose first attempt was lost counts as the first."""

    def _reconnect(self, endpoint: str, dial_at: float) -> None:
        super()._reconnect(endpoint, dial_at)
        for session in self._sessions.values():
            for request in session.sent.values():
                request.maybe_applied = False


class ReusesRequestNumbers(Client):
    """Numbers of ended requests are given out again."""

    def _assign_request_numbers(
        self, session: Session, token_limit: int, now: float
    ) -> list[CommandBatch]:
        session.next_number = max(session.sent, default=0) + 1
        return super()._assign_request_numbers(session, token_limit, now)


class AcknowledgesTooMuch(Client):
    """Sent requests are acknowledged too early, so the replicas discard their results."""

    def _transmit(
        self, session: Session, requests: list[CommandBatch], out: list[ClientEffect]
    ) -> None:
        sent, session.sent = session.sent, {}
        super()._transmit(session, requests, out)
        session.sent = sent


class IgnoresTheWindow(Client):
    """More requests are in flight than the replicas keep results for."""

    def _assign_request_numbers(
        self, session: Session, token_limit: int, now: float
    ) -> list[CommandBatch]:
        self._window_max = type(self._options)().window_max
        return super()._assign_request_numbers(session, token_limit, now)


class NeverResends(Client):
    """After a connection is lost, what was sent on it is never sent again."""

    def _reconnect(self, endpoint: str, dial_at: float) -> None:
        super()._reconnect(endpoint, dial_at)
        self._needs_resend = False


MUTANTS = [
    SwapsResults,
    ReportsUnknownAsRefused,
    ForgetsLostAttempts,
    ReusesRequestNumbers,
    AcknowledgesTooMuch,
    IgnoresTheWindow,
    NeverResends,
]


@pytest.mark.slow
@pytest.mark.parametrize("mistaken", MUTANTS, ids=lambda each: each.__name__)
def test_model_detects_each_client_mutant(mistaken: type[Client]) -> None:
    class Machine(ClientMachine):
        client_class = mistaken

    with pytest.raises(AssertionError):
        run_state_machine_as_test(
            Machine,
            settings=settings(
                max_examples=500,
                stateful_step_count=50,
                derandomize=True,
                database=None,
                print_blob=False,
                report_multiple_bugs=False,
                phases=[Phase.generate],
                suppress_health_check=list(HealthCheck),
            ),
        )

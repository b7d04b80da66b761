"""The delivery of results to the clients that wait for them.

Results are collected while slots are applied, so that a client gets one message for each session,
however many slots its commands were in.

A follower that learns from the votes sends results too, under these rules:

- It routes them by session and authenticated name, as the leader does. Otherwise another client
  could read a session's results and denials.
- It sends them only if its handshake has the leader's fingerprint of the commands' code and
  constants, and if it may lead, so not with a less common Python version. Otherwise its client
  could act on a result that the other replicas do not have. To compare the results themselves, it
  would have to wait for the leader's, which is the delay that it is meant to save.
- A client ignores a follower's report that a request was *not* applied, because the report may
  concern another attempt.
"""

from __future__ import annotations

from paxos.core.consensus.agreement import Agreement
from paxos.core.consensus.elector import Elector
from paxos.core.consensus.value import Value
from paxos.core.effects import Effect, Reply
from paxos.core.ids import ClientId, NodeId, SessionId, Voter
from paxos.core.messages import Redirect, Result, Results, SessionOpened, Submit
from paxos.core.serving.client_connections import ClientRouting, ResultRouteTable
from paxos.core.serving.confirmation.gate import ResponseGate
from paxos.core.serving.executor import Executor
from paxos.core.serving.results import Applied


class ResultRouter:
    """The results of applied slots that are not yet sent.

    Attributes:
        has_same_code: Whether each peer ran this node's code when it last connected.
    """

    def __init__(
        self,
        me: Voter,
        agreement: Agreement,
        elector: Elector,
        executor: Executor,
        clients: ClientRouting,
        gate: ResponseGate,
    ) -> None:
        self._gate = gate
        self._me = me
        self._acceptor = agreement.acceptor
        self._learner = agreement.learner
        self._proposer = agreement.proposer
        self._elector = elector
        self._executor = executor
        self._clients = clients
        self.has_same_code: dict[NodeId, bool] = {}
        self._unsent_results: dict[tuple[ClientId, SessionId], list[Result]] = {}
        self._unanswered_clients: dict[ClientId, None] = {}
        self._opened_sessions: list[tuple[ClientId, SessionOpened]] = []

    def route(self, applied: Applied) -> None:
        """Collect the results of one slot for the clients that wait for them."""
        self._route_results(applied, self._clients.sessions)
        # On a fast network, a second copy of the results costs more than it saves.
        if self._elector.distant_peers and self._answers_subscribers:
            # With an ACL, anonymous submissions own no session, and so have no subscriber.
            has_acl = bool(self._executor.acl.grants)
            self._route_results(applied, self._clients.subscriptions, only_named=has_acl)
        for nonce, session in applied.opened:
            client = self._clients.pending_sessions.owner(nonce)
            if client is not None:
                self._opened_sessions.append((client, SessionOpened(nonce, session)))

    def route_unconfirmed(self, applied: Applied, value: Value) -> None:
        """Like ``route``, but leave the results of users' machines at the gate."""
        earlier, self._unsent_results = self._unsent_results, {}
        self.route(applied)
        routed, self._unsent_results = self._unsent_results, earlier
        executor, slot = self._executor, self._executor.applied_through
        built_in = {
            (each.session, number)
            for each in (
                executor.submissions_in(value) if routed and executor.built_in_slot == slot else ()
            )
            if isinstance(each, Submit) and each.machine not in executor.user_machines
            for number in range(each.first, each.first + len(each.commands))
        }
        for (client, session), results in routed.items():
            held = results
            if built_in and (ready := [r for r in results if (session, r.request) in built_in]):
                earlier.setdefault((client, session), []).extend(ready)
                held = [r for r in results if (session, r.request) not in built_in]
            if held and self._gate.refusal:
                self._unanswered_clients[client] = None
            elif held:
                size = sum([len(each.data) for each in held])
                self._gate.hold(slot, Reply(client, Results(session, tuple(held))), size)

    def flush(self, out: list[Effect]) -> None:
        """Send what was collected."""
        if self._opened_sessions:
            out.extend([Reply(client, opened) for client, opened in self._opened_sessions])
            self._opened_sessions = []
        if self._unsent_results:
            for (client, session), results in self._unsent_results.items():
                out.append(Reply(client, Results(session, tuple(results))))
            self._unsent_results = {}
        if self._unanswered_clients:  # they repeat their commands, and are told why those are held
            redirect = Redirect(self._acceptor.promised.node)
            out.extend([Reply(client, redirect) for client in self._unanswered_clients])
            self._unanswered_clients = {}

    @property
    def _answers_subscribers(self) -> bool:
        """Whether this node sends results in place of a distant leader.

        It must run the leader's code, and a Python version that is fit to lead. Otherwise it could
        acknowledge a command that most replicas reject, for example during a deployment.
        """
        return (
            not self._proposer.leading
            and not self._gate.refusal
            and self.has_same_code.get(self._acceptor.promised.node, True)
            and self._elector.may_lead(self._me, self._learner.decided_through)
        )

    def _route_results(
        self, applied: Applied, routes: ResultRouteTable, *, only_named: bool = False
    ) -> None:
        for session, results in () if only_named else applied.results.items():
            client = routes.owner(session)
            if client is not None:
                self._unsent_results.setdefault((client, session), []).extend(results)
        if applied.results_by_sender is not None:
            for key, results in applied.results_by_sender.items():
                client = routes.owner(key)
                if client is not None:
                    self._unsent_results.setdefault((client, key[0]), []).extend(results)

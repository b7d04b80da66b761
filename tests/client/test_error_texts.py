"""The parser recognizes each text that the code which reports the error really writes."""

from __future__ import annotations

import pickle

import pytest

from paxos import error_texts as texts
from paxos import errors
from paxos.archive.fence import TAKE_OVER
from paxos.client.forwarded_watches import describe_new_upstream
from paxos.client.reachability import REPLACED_MESSAGE
from paxos.core.acl import NOT_ALLOWED
from paxos.core.client.protocol import READ_TIMEOUT_TEXT
from paxos.core.messages import UNCONFIRMED_TEXT
from paxos.core.serving.confirmation.gate import DISAGREEMENT_TEXT
from paxos.core.state_machine import CRASH_PREFIX, UNKNOWN_MACHINE_PREFIX, CommandFailed
from paxos.net import handshake
from statemachines.common.quota import QUOTA_EXCEEDED_PREFIX
from statemachines.common.send_format import ERROR_PREFIX, QUEUE_FULL_PREFIX
from statemachines.config_copy.machine import INCOMPLETE_COPY_ERROR
from statemachines.edge_config import format as config_format
from statemachines.typed.interface import NOT_IN_FORCE_PREFIX, NOT_KNOWN, marks
from statemachines.typed.requests.idempotency import KEY_REUSED_PREFIX, RESULT_PURGED_PREFIX
from transports.resolver import DNS_FAILURE_TEXT
from transports.tls.session import TLS_REQUIRED_ERROR


@pytest.mark.parametrize(
    ("text", "expected", "detail"),
    [
        ("out of stock", errors.RequestFailed, ""),
        (f"the shop says: {QUOTA_EXCEEDED_PREFIX}", errors.RequestFailed, ""),
        (f"{CRASH_PREFIX}KeyError", errors.CommandCrashed, ""),
        (f"{errors.RESULT_TOO_LARGE_PREFIX}x", errors.ResultTooLarge, ""),
        (f"{NOT_ALLOWED}x", errors.RequestForbidden, ""),
        (f"{UNKNOWN_MACHINE_PREFIX} 'shop'; this cluster has: a", texts.UnknownMachine, "shop"),
        (f"{NOT_KNOWN}: no field x", texts.UnknownTypedRequest, ": no field x"),
        (config_format.UNKNOWN_COMMAND_ERROR, texts.UnknownBuiltInRequest, ""),
        (f"{NOT_IN_FORCE_PREFIX}x", texts.FieldNotInForce, ""),
        (KEY_REUSED_PREFIX, texts.IdempotencyKeyTaken, ""),
        (RESULT_PURGED_PREFIX, texts.IdempotentResultErased, ""),
        (f"{QUOTA_EXCEEDED_PREFIX}x", texts.QuotaExceeded, ""),
        (f"'a' {config_format.NOT_AN_INTEGER_ERROR}", texts.NotAnInteger, ""),
        (config_format.SCHEMAS_NOT_COPIED_ERROR, texts.SchemasNotCopied, ""),
        (INCOMPLETE_COPY_ERROR, texts.CopyIncomplete, ""),
        (f"{QUEUE_FULL_PREFIX}: x", texts.SendQueueFull, ""),
        (f"{QUEUE_FULL_PREFIX}: x (--queue-size)", texts.SendQueueFull, "--queue-size"),
        (f"{ERROR_PREFIX}two\nlines", texts.SendRequestInvalid, "two\nlines"),
        (marks.NOT_NEXT, texts.SentOutOfOrder, ""),
        (f"{marks.NEEDS_FAILED_PREFIX}x", texts.NeedsFailed, ""),
    ],
)
def test_failure_gets_its_class_and_keeps_its_text(text, expected, detail):
    error = texts.decode_request_error(text, 7)
    for each in (error, texts.parse_failure(error), pickle.loads(pickle.dumps(error))):
        assert (type(each), getattr(each, "detail", ""), each.slot) == (expected, detail, 7)
        assert isinstance(each, errors.RequestFailed)
        assert errors.encode_request_error(each) == text
    assert type(texts.parse_failure(CommandFailed(text))) is expected


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("there is no leader", errors.RequestRefused),
        ("a command may have 5 bytes, not 6", errors.PayloadTooLarge),
        (f"{REPLACED_MESSAGE}: x", errors.ClusterReplaced),
        (describe_new_upstream("ab"), texts.UpstreamReplaced),
        (f"held: {DISAGREEMENT_TEXT} slot 3", texts.ReplicasDisagree),
        (f"the archive is foreign: run {TAKE_OVER}", texts.ArchiveNotOwned),
        (READ_TIMEOUT_TEXT, texts.ReadTimedOut),
        (UNCONFIRMED_TEXT, texts.SnapshotUnconfirmed),
        ("nothing has been decided yet", texts.NothingToSnapshot),
    ],
)
def test_refusal_gets_its_class(text, expected):
    error = texts.parse_refusal(text)
    assert (type(error), error.reason) == (expected, text)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("connection refused", errors.NoReplicaReachable),
        (f"{handshake.WAITING_PREFIX}tcp://b: invalid token", texts.NodeWaiting),
        (f"tcp://a:1: {handshake.WAITING_PREFIX}x", texts.NodeWaiting),
        (f"tcp://a:1: unknown client: {handshake.WAITING_PREFIX}x", texts.NodeWaiting),
        (f"{handshake.ROLLBACK_PREFIX}: x", texts.PeerRolledBack),
        (f"node 1 {handshake.FOREIGN_CLUSTER_TEXT} ab", texts.OtherCluster),
        (str(handshake.ReleaseTooOld("node 1", 11)), texts.UpgradeRequired),
        (str(handshake.VersionMismatch(3)), texts.UpgradeRequired),
        (TLS_REQUIRED_ERROR, errors.ConnectionDenied),
        (f"alice {handshake.NOT_A_NODE_TEXT}", texts.ProbeForbidden),
        (handshake.describe_mismatches(1, 2, [("alpha", "1", "2")]), texts.SettingsDiffer),
        (f"tcp://a:1: {DNS_FAILURE_TEXT} a failed", texts.HostUnknown),
    ],
)
def test_connection_error_gets_its_class(text, expected):
    error = texts.parse_connection_error(text)
    assert (type(error), error.reason) == (expected, text)

"""Proposals only tighten the policy, and only an administrator weakens it."""

from __future__ import annotations

from itertools import count

import pytest

from paxos import codec
from paxos.core.acl import ACCESS, ADMINISTER, Grant, change
from paxos.core.config import (
    FEATURE,
    FEATURE_CERTIFICATE_REGISTER,
    FEATURE_CONFIRM_CHOICE,
    Configuration,
)
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.value import Value
from paxos.core.ids import Voter
from paxos.core.messages import OpenSession, Status, Submit
from paxos.core.serving import policy as policy_module
from paxos.core.serving.executor import Executor
from paxos.core.serving.policy import (
    ALWAYS_CONFIRM,
    ARCHIVE,
    COMMAND_PREFIX,
    FORGOTTEN,
    INHERITED,
    ISSUED,
    POLICY_MACHINE,
    REGISTER_QUERY,
    RETENTION,
    REVOKED,
    Policy,
    Rule,
    decode_policy,
    lacks_default_confirmation,
    policy_command,
)
from paxos.core.serving.purge import PURGE_COMMAND
from paxos.core.state_machine import CommandFailed
from tests.core.serving.executor_helpers import ACTIVE_CONFIGURATIONS

OLD, NEW = Rule(ARCHIVE, "/old"), Rule(ARCHIVE, "/new\udcff\tpath")
WEEK, MONTH = Rule(RETENTION, "7"), Rule(RETENTION, "30")
EVE = Rule(REVOKED, "e7e\texample ca")
PROPOSAL = policy_command(propose=[OLD, MONTH, EVE])
PROTECTED = Policy().after(PROPOSAL, 5)


def new_executor():
    return Executor({}, codec.unpack_batch, 10, 100)


def submit(executor, command, name="", machine=POLICY_MACHINE, feature=FEATURE):
    """Apply a command in a new session, and return its status and result."""

    def apply(submission):
        batch = codec.wrap_submission(codec.encode_submission(submission))
        value = Value(1, (codec.encode_sender(name) if name else b"") + batch)
        return executor.apply(executor.applied_through + 1, value, feature)

    ((_, session),) = apply(OpenSession(next(_nonces))).opened
    applied = apply(Submit(session, 1, 0, machine, (command,)))
    ((result,),) = (applied.results_by_sender if name else applied.results).values()
    return result.status, result.data


_nonces = count(1)


def test_proposal_neither_moves_the_archive_nor_shortens_the_retention():
    after = PROTECTED.after(policy_command(propose=[NEW, WEEK]), 6)
    assert (after.archive, after.retention_us, after.slot) == ("/old", 30, 6)


def test_repeated_proposal_changes_nothing():
    assert PROTECTED.after(PROPOSAL, 6) is PROTECTED


def test_proposal_of_two_archives_turns_on_one():
    assert Policy().after(policy_command(propose=[OLD, NEW]), 1).values(ARCHIVE) == [NEW.value]


def test_stale_setting_undoes_no_command_except_for_a_revocation():
    weakened = PROTECTED.after(policy_command(add=[WEEK], remove=[OLD, MONTH, EVE]), 6)
    assert weakened.after(PROPOSAL, 7).rules == {WEEK, EVE}
    assert weakened.after(policy_command(propose=[NEW]), 7).archive == NEW.value


def test_added_archive_replaces_the_old_one_and_can_bring_it_back():
    moved = PROTECTED.after(policy_command(add=[NEW]), 6)
    assert (moved.archive, moved.overridden) == (NEW.value, {OLD})
    assert decode_policy(moved.encoded) == moved
    back = moved.after(policy_command(add=[OLD]), 7)
    assert (back.archive, back.overridden) == (OLD.value, {NEW})


@pytest.mark.parametrize(
    "line",
    [
        *(b"add", b"add\tarchive\t", b"add\tcolor\tred", b"set\trevoked\t1"),
        *(b"add\tretention\t-1", b"add\tretention\t" + b"9" * 21, b"propose\tforgotten\tpeers 1"),
    ],
)
def test_malformed_command_fails(line):
    with pytest.raises(CommandFailed, match="malformed"):
        PROTECTED.after(COMMAND_PREFIX + line, 6)


def test_policy_has_a_size_limit(monkeypatch):
    monkeypatch.setattr(policy_module, "POLICY_BYTES_MAX", len(PROTECTED.encoded))
    with pytest.raises(CommandFailed, match="too large"):
        PROTECTED.after(policy_command(propose=[WEEK]), 6)


def test_restored_cluster_inherits_the_archive_only_as_a_successor():
    policy = PROTECTED.after(policy_command(add=[Rule(FORGOTTEN, "peers 5")], remove=[NEW]), 6)
    assert policy.inherited(is_successor=False) == Policy(frozenset({EVE, MONTH}), slot=6)
    successor = policy.inherited(is_successor=True)
    rules = frozenset({Rule(INHERITED, OLD.value), MONTH, EVE})
    assert successor == Policy(rules, frozenset({NEW}), 6)
    assert successor.inherited(is_successor=True) == decode_policy(successor.encoded) == successor


def test_inherited_archive_gives_way_to_the_first_proposal():
    successor = PROTECTED.inherited(is_successor=True)
    assert successor.after(policy_command(propose=[MONTH]), 6) == successor
    assert successor.after(policy_command(propose=[NEW]), 6).rules == {NEW, MONTH, EVE}
    assert (successor.has_revocations, Policy().has_revocations) == (True, False)


def test_stored_form_never_changes():
    assert PROTECTED.after(policy_command(remove=[MONTH]), 6).encoded == (
        b"6\nadd\tarchive\t/old\nadd\trevoked\te7e\texample ca\nremove\tretention\t30\n"
    )


def test_policy_survives_a_purge_and_a_snapshot_and_is_part_of_the_digest():
    executor, other, restored = new_executor(), new_executor(), new_executor()
    assert submit(executor, PROPOSAL) == (Status.DONE, b"")
    submit(other, policy_command(propose=[OLD]))
    assert executor.digest() != other.digest()
    submit(executor, PURGE_COMMAND)
    restored.restore(executor.snapshot(ACTIVE_CONFIGURATIONS))
    assert (restored.policy.rules, restored.purge_slot) == (PROTECTED.rules, 4)
    assert restored.digest() == executor.digest()


def test_query_returns_only_a_policy_that_the_caller_lacks():
    executor = new_executor()
    submit(executor, PROPOSAL)
    assert decode_policy(executor.query(POLICY_MACHINE, b"0")[1]) == executor.policy
    assert executor.query(POLICY_MACHINE, b"%d" % executor.policy.slot) == (Status.DONE, b"")


@pytest.fixture
def guarded():
    executor = new_executor()
    grants = [Grant("root", ADMINISTER), Grant("app", "write")]
    submit(executor, change("grant", grants), "root", ACCESS)
    return executor


def test_node_without_grants_may_only_propose(guarded):
    assert submit(guarded, PROPOSAL, "node any") == (Status.DONE, b"")
    removal = policy_command(propose=[WEEK], remove=[EVE])
    for command in (removal, removal.rstrip(b"\n"), PURGE_COMMAND):
        assert b"administer" in submit(guarded, command, "node any")[1]
    assert guarded.policy.rules == PROTECTED.rules
    assert submit(guarded, removal, "root") == (Status.DONE, b"")


@pytest.mark.parametrize("name", ["app", "node 1\ttoken hash", "node 1\t\tgateway"])
def test_client_may_not_propose_an_archive(guarded, name):
    assert submit(guarded, PROPOSAL, name)[0] != Status.DONE
    assert guarded.policy == Policy()


def test_proposal_of_confirmation_needs_level_13_and_yields_to_a_choice():
    proposal = policy_command(propose=[ALWAYS_CONFIRM])
    choice = policy_command(remove=[ALWAYS_CONFIRM])
    assert Policy().after(proposal, 5).always_confirms
    assert not Policy().after(choice, 5).after(proposal, 6).always_confirms
    assert Policy().after(choice, 5, FEATURE_CONFIRM_CHOICE - 1) == Policy()
    with pytest.raises(CommandFailed, match="malformed"):
        Policy().after(proposal, 5, FEATURE_CONFIRM_CHOICE - 1)


def test_only_an_unchanged_policy_with_majority_writes_lacks_the_default_confirmation():
    voters = frozenset(Voter(node, 1) for node in (1, 2, 3))
    majority, small = Quorums(voters, 2, 2), Quorums(voters, 3, 1)
    assert lacks_default_confirmation(Policy(), Configuration(1, majority), 12)
    assert not lacks_default_confirmation(Policy(slot=9), Configuration(1, majority), 12)
    assert not lacks_default_confirmation(Policy(), Configuration(1, small), 12)
    assert not lacks_default_confirmation(Policy(), Configuration(1, majority, feature=12), 12)


def test_cluster_that_predates_the_default_lacks_it_until_a_choice_is_recorded():
    configuration = Configuration(1, Quorums(frozenset({Voter(1, 1)}), 1, 1))
    archived = Policy().after(policy_command(propose=[NEW]), 5, 11)
    assert lacks_default_confirmation(archived, configuration, 11)
    assert not lacks_default_confirmation(Policy(slot=9), configuration, 11)
    for choice in ("add", "remove"):
        chosen = archived.after(policy_command(**{choice: [ALWAYS_CONFIRM]}), 9)
        assert not lacks_default_confirmation(chosen, configuration, 11)


SHOP = Rule(ISSUED, f"1 5f3a gateway shop 1800000000 {'a' * 16},{'b' * 16} localhost ::1")


@pytest.mark.parametrize(
    ("command", "feature"),
    [
        (policy_command(add=[SHOP]), FEATURE_CERTIFICATE_REGISTER - 1),
        (policy_command(propose=[SHOP]), FEATURE_CERTIFICATE_REGISTER),
        (policy_command(add=[Rule(ISSUED, "1 5f3a client shop")]), FEATURE_CERTIFICATE_REGISTER),
    ],
)
def test_certificate_is_registered_only_whole_by_an_administrator_at_its_level(command, feature):
    with pytest.raises(CommandFailed, match="malformed"):
        PROTECTED.after(command, 6, feature)


def test_register_is_hidden_from_earlier_releases_and_kept_by_a_restore():
    policy = PROTECTED.after(policy_command(add=[SHOP]), 6)
    assert decode_policy(policy.query(REGISTER_QUERY)) == policy
    assert decode_policy(policy.query(b"0")) == Policy(PROTECTED.rules, slot=6)
    assert SHOP in policy.inherited(is_successor=False).rules


def test_full_register_refuses_certificates_but_not_revocations(monkeypatch):
    policy = PROTECTED.after(policy_command(add=[SHOP]), 6)
    monkeypatch.setattr(policy_module, "REGISTER_BYTES_MAX", len(SHOP.value) - 1)
    with pytest.raises(CommandFailed, match="register of certificates is full"):
        policy.after(policy_command(add=[Rule(ISSUED, f"2{SHOP.value}")]), 7)
    assert "5f3a" in policy.after(policy_command(add=[Rule(REVOKED, "5f3a")]), 7).values(REVOKED)

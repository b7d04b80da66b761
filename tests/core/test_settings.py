"""The declaration of a tuning key."""

from paxos.core.settings import variable_of


def test_variable_is_the_key_in_capitals_with_a_prefix():
    assert variable_of("election_timeout_s") == "PAXOS_ELECTION_TIMEOUT_S"

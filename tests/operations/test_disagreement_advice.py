"""The next step that ``paxos status`` gives when replicas disagree."""

from msgpack import packb

from paxos.core.serving.confirmation.coordinator import ConfirmationStatus
from paxos.core.serving.divergence.result_diff import Difference
from paxos.operations.disagreement import describe_disagreement
from paxos.runtime.command_errors import difference_fields


def test_unreachable_url_of_no_member_is_not_a_node_to_start():
    digest = {"slot": 1, "digest": "00"}
    held = ConfirmationStatus("", "held", "voting", 1, 0, 0, digest, digest, (), ())._asdict()
    nodes = [{"node": n, "part": "voter", "reachable": True, "confirmation": held} for n in (1, 2)]
    nodes += [{"node": n, "part": None, "reachable": False} for n in (3, None)]
    assert "start node 3, with its previous code" in describe_disagreement(nodes)[1]


def test_typed_result_that_looks_like_text_is_shown_as_its_number():
    fields = difference_fields(Difference(5, None, packb(["Buy", {}]), packb(49), b"sold out"))
    assert (fields["here"], fields["there"]) == ("49, encoded as '1'", "'sold out'")

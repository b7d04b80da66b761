"""The next step that ``paxos status`` gives when replicas disagree."""

from paxos.core.serving.confirmation.coordinator import ConfirmationStatus
from paxos.operations.disagreement import describe_disagreement


def test_unreachable_url_of_no_member_is_not_a_node_to_start():
    digest = {"slot": 1, "digest": "00"}
    held = ConfirmationStatus("", "held", "voting", 1, 0, 0, digest, digest, ())._asdict()
    nodes = [{"node": n, "part": "voter", "reachable": True, "confirmation": held} for n in (1, 2)]
    nodes += [{"node": n, "part": None, "reachable": False} for n in (3, None)]
    assert "start node 3, with its previous code" in describe_disagreement(nodes)[1]

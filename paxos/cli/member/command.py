"""The ``paxos member`` command group.

``paxos.operations`` implements the steps of each change, and the leader checks that they are safe.
"""

from __future__ import annotations

from paxos.cli.help_examples import GroupWithExamples
from paxos.cli.member import changes, listing

EXAMPLES = [
    ("list the members", "paxos member list"),
    ("remove a node", "paxos member remove 4"),
    ("with a cluster file: add a voter", "paxos member add --url tcp://127.0.0.1:7004 ./node-4"),
    (
        "with a cluster file: replace a failed node",
        "paxos member replace 3 --url tcp://127.0.0.1:7005 ./node-5",
    ),
]

EPILOG = """\b
Each command returns when its change is complete; the data of removed nodes
can then be deleted. If a command is interrupted, run it again to resume.
"""


member = GroupWithExamples(
    "member",
    examples=EXAMPLES,
    epilog=EPILOG,
    help="""List, add, remove and replace cluster members.

    Voters vote and store the state, witnesses only vote, and learners only store the state.
    Membership changes go through the log, one at a time, while the cluster keeps serving. Node IDs
    are never reused.

    With a peer list, you need neither `add` nor `replace`: start `paxos serve` on an empty
    directory, and the node joins the cluster, or replaces the member that had its URL.
    """,
)
for _command in (
    listing.list_,
    changes.add,
    changes.promote,
    changes.remove,
    changes.replace,
    changes.update,
    changes.quorums,
):
    member.add_command(_command)

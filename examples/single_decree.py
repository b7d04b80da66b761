"""Single-decree Paxos: three proposers with different values, and three acceptors (one down)."""

from collections.abc import Iterator

from paxos.core.config import Configuration, Configurations
from paxos.core.consensus.acceptor import Acceptor
from paxos.core.consensus.ballot import BALLOT_ZERO
from paxos.core.consensus.learner import Learner
from paxos.core.consensus.proposer import Proposer
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.records import Recovered
from paxos.core.effects import Persist, Send
from paxos.core.ids import Instant, Voter
from paxos.core.limits import DEFAULT_LIMITS, DEFAULT_TIMING
from paxos.core.messages import Accept, Accepted, Nack, PeerMessage, Prepare, Promise

VOTERS = [Voter(node, incarnation=1) for node in (1, 2, 3)]
MAJORITY = Configurations(Configuration(1, Quorums.majority(VOTERS)), alpha=1)
NOW = Instant(monotonic=1.0, wall=1)
acceptors = {voter: Acceptor(Recovered(), promise_bytes_max=1000) for voter in VOTERS[:2]}
names: dict[str, str] = {}  # display name of each proposed value


def ask(question: PeerMessage) -> Iterator[tuple[Voter, PeerMessage]]:
    """Send a request to each live acceptor, and yield the responses that follow its disk write."""
    show(" ", question)
    for voter, acceptor in acceptors.items():
        if isinstance(question, Prepare):
            (effect,) = acceptor.handle_prepare(question, 0, BALLOT_ZERO, clock=1)
        else:
            assert isinstance(question, Accept)
            (effect,) = acceptor.handle_accept(question, 0, BALLOT_ZERO) or []
        show(f"    acceptor {voter.node}:", effect)
        yield voter, message_of(effect)


def message_of(effect: object) -> PeerMessage:
    """Return the first message that an effect sends, at once or after its disk write."""
    send = effect.then[0] if isinstance(effect, Persist) else effect
    assert isinstance(send, Send)
    return send.message


def show(who: str, what: object) -> None:
    text = str(what)
    for value, wish in names.items():
        text = text.replace(value, wish)
    print(who, text)


for node, wish in (2, "red"), (1, "green"), (3, "blue"):
    print(f"proposer {node} wants {wish}")
    proposer = Proposer(VOTERS[node - 1], MAJORITY, BALLOT_ZERO, DEFAULT_LIMITS, DEFAULT_TIMING)
    highest = BALLOT_ZERO  # highest ballot that this proposer has seen
    while not proposer.start_leading(decided_through=0):  # phase 1
        (issued,) = proposer.campaign(highest, 0, {}, NOW)
        for voter, answer in ask(message_of(issued)):
            if isinstance(answer, Nack):
                highest = answer.promised
            elif isinstance(answer, Promise):
                proposer.handle_promise(voter, answer, 0, NOW)
    proposer.submit(1, wish.encode())  # phase 2: its value, unless a promise reported another
    (accept,) = proposer.propose(0, 0, NOW)
    names[str(accept.value)] = accept.value.commands.decode()
    learner = Learner(MAJORITY)
    learner.count_at(proposer.ballot)
    learner.open(accept.slot, accept.value)
    for voter, answer in ask(accept):
        if isinstance(answer, Accepted) and learner.handle_accepted(voter, answer):
            print("  chosen:", accept.value.commands.decode())

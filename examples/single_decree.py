"""Single-decree Paxos: three proposers with different values, and three acceptors (one down)."""

from paxos.core.messages import Accept
from paxos.roles import Acceptor, Learner, Persist, Proposer, Send

acceptors = {1: Acceptor(records=[]), 2: Acceptor(records=[])}  # acceptor 3 is down
names: dict[str, str] = {}  # display name of each proposed value


def ask(node: int, role: Proposer | Learner, effects: list[Send | Persist]) -> list[Send | Persist]:
    """Send a node's request to each live acceptor, and pass the responses to one of its roles."""
    request = first_send(effects[0]).message
    if isinstance(request, Accept):
        names[str(request.value)] = request.value.commands.decode()
    show(" ", request)
    results = []
    for sender, acceptor in acceptors.items():
        (effect,) = acceptor.handle(sender=node, message=request)
        show(f"    acceptor {sender}:", effect)
        results += role.handle(sender=sender, message=first_send(effect).message)
    return results


def first_send(effect: Send | Persist) -> Send:
    """Return what an effect sends first, at once or after its disk write."""
    return effect.then[0] if isinstance(effect, Persist) else effect


def show(who: str, what: object) -> None:
    text = str(what)
    for value, wish in names.items():
        text = text.replace(value, wish)
    print(who, text)


for node, wish in (2, "red"), (1, "green"), (3, "blue"):
    print(f"proposer {node} wants {wish}")
    learner = Learner(node=node, acceptors=(1, 2, 3), records=[])
    proposer = Proposer(learner=learner, records=[])
    accepts: list[Send | Persist] = []
    while not proposer.is_leader:  # phase 1
        accepts = ask(node, proposer, proposer.campaign())
    # Phase 2: its own value, unless a promise reported another.
    ask(node, learner, accepts or proposer.propose(value=wish.encode()))
    print("  chosen:", learner.read()[1].decode())

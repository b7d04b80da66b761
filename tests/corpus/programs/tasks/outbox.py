"""A command enqueues a mail."""

from dataclasses import dataclass, field
from queue import Queue

import paxos
from paxos import typed
from paxos.tasks import task

mails = Queue()


@task
def send_mail(to: str) -> None:
    mails.put(to)


@dataclass
class App(typed.State):
    users: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Join(typed.Command[App, None]):
    name: str

    def apply(self, state, at):
        state.users.append(self.name)
        send_mail.enqueue(self.name)


machines = {"app": lambda: typed.Machine(App, Join)}
with paxos.blocking.open_local(machines, builtins=True) as client, client.tasks.worker(send_mail):
    typed.BlockingClient(client, "app").submit(Join("ann"))
    print(mails.get())

# Output:
# ann

"""A large import fills a list, and turns it into the declared tuple only at the end."""

from dataclasses import dataclass, field, replace

import paxos
from paxos import typed


@dataclass(frozen=True)
class Contact:
    emails: tuple[str, ...]
    notes: list[str]


@dataclass
class Book(typed.State):
    contacts: dict[int, Contact] = field(default_factory=dict)
    by_email = typed.Index("contacts", "emails")


@dataclass(frozen=True)
class Import(typed.Command[Book, int]):
    def apply(self, book, at):
        for n in range(1100):
            book.contacts[n] = Contact((f"u{n}",), [])
        for n in (2000, 2001):
            emails = []
            book.contacts[n] = Contact(emails, [])
            if not book.by_email.count("ann"):
                emails.append("ann")
        for n in (2000, 2001):
            book.contacts[n] = replace(book.contacts[n], emails=tuple(book.contacts[n].emails))
        return book.by_email.count("ann")


machines = {"book": lambda: typed.Machine(Book, Import)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    print(typed.BlockingClient(node.client, "book").submit(Import()))

# Wrong in: 0.8.0
# Output:
# 1

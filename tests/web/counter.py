"""The state machine of the tests of bookmarks."""

import paxos


class Counter:
    """Counts commands, and rejects the query ``nonzero`` until there is one."""

    def __init__(self):
        self.count = 0

    def apply(self, command, at):
        self.count += 1
        return b""

    def query(self, query):
        if query == b"nonzero" and not self.count:
            raise paxos.CommandFailed("not found")
        return b"%d" % self.count

    def watch(self, query):
        return self.query(b"")

    def snapshot(self):
        return [self.query(b"")]

    def restore(self, chunks):
        self.count = int(b"".join(chunks))

"""A hand-written machine takes a batch in order, and restarts from a snapshot."""

import paxos


class Text:
    text = b""

    def apply(self, command, at):
        self.text += command
        return self.text

    def query(self, query):
        return self.text

    def snapshot(self):
        return [self.text]

    def restore(self, chunks):
        self.text = b"".join(chunks)


for _ in range(2):
    with paxos.blocking.open_node(data="data", machines={"text": Text}) as node:
        node.client.submit_many("text", [b"a", b"b"])
        node.client.take_snapshot()
        print(node.client.submit("text", b".").data)

# Output:
# b'ab.'
# b'ab.ab.'

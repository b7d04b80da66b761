"""A consumer adds up what it takes from a queue."""

import paxos

with paxos.blocking.open_local() as client:
    uploads = client.queue("uploads")
    for size in (3, 4):
        uploads.put({"size": size})
    with uploads.take() as taken:
        client.counter("bytes").add(taken.value["size"])
    print(client.counter("bytes").add(uploads.get()["size"]))

# Output:
# 7

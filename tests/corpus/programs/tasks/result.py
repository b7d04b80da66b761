"""A worker runs a function with a record as its argument."""

from dataclasses import dataclass

import paxos
from paxos.tasks import task


@dataclass(frozen=True)
class Size:
    width: int
    height: int = 2


@task
def area(size: Size) -> int:
    return size.width * size.height


with paxos.blocking.open_local() as client, client.tasks.worker(area):
    print(client.tasks.submit(area, Size(3)).result())

# Output:
# 6

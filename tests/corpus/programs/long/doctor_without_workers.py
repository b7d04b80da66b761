"""``paxos doctor`` succeeds while the workers are scaled to zero."""

import os
import subprocess
import sys
import time

import paxos
from paxos.tasks import task


@task
def resize() -> None:
    pass


with paxos.blocking.open_node(data="data") as node:
    node.client.tasks.submit(resize)
    time.sleep(40)  # a task counts as waiting only after 30 s
    command = ["paxos", "doctor", "--endpoints", os.environ["PAXOS_URL"]]
    print(subprocess.run(command, stdout=sys.stderr).returncode)

# Wrong in: 0.10.0
# Output:
# 0

"""A script checks the exit status of ``paxos status --check``."""

import os
import subprocess

import paxos

with paxos.blocking.open_node(data="data") as node:
    node.client.config.put("fps", 25)
    command = ["paxos", "status", "--check", "--endpoints", os.environ["PAXOS_URL"]]
    print(subprocess.run(command, capture_output=True).returncode)

# Output:
# 0

"""A script takes a backup and restores it."""

import os
import subprocess

import paxos

url = os.environ["PAXOS_URL"]
with paxos.blocking.open_node(data="data") as node:
    node.client.config.put("fps", 25)
    subprocess.check_output(["paxos", "backup", "saved"], env=os.environ | {"PAXOS_DATA": "data"})
subprocess.check_output(["paxos", "restore", "saved", "restored", "--url", url])
with paxos.blocking.open_node(data="restored") as node:
    print(node.client.config.get("fps").value)

# Output:
# 25

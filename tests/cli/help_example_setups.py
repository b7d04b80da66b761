"""The state in which each ``--help`` example succeeds."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Callable
from pathlib import Path

import paxos
from examples.bank import Deposit
from paxos import tasks
from paxos.cli.options import CONFIG_ENV_VAR
from paxos.cluster import load
from tests.cli.help_example_sandbox import Sandbox
from tests.edge.shop import Sell
from tests.jepsen_like.sim.runs.incident_events import PAUSED_LEADER, write_logs
from tests.waiting import wait_until

Step = Callable[[Sandbox], object] | str
"""A function, or a command line."""

PEERS = "tcp://127.0.0.1:7001,tcp://127.0.0.1:7002,tcp://127.0.0.1:7003"

TASK_MODULE = """\
import paxos
from paxos import tasks

@tasks.task
def add(a: int, b: int) -> int:
    return a + b
"""


def cluster(replicas: int = 1, options: str = "") -> Step:
    return lambda sandbox: sandbox.start_cluster(replicas, options)


def cluster_with_a_secret(sandbox: Sandbox) -> None:
    url, secret = sandbox.localize("tcp://127.0.0.1:7001"), "s" * 32
    sandbox.variables |= {"PAXOS_PEERS": url, "PAXOS_SECRET": secret}
    sandbox.cleanup.enter_context(paxos.blocking.open_node(data="a", url=url, secret=secret))


def append(arguments: str) -> Step:
    return lambda sandbox: setattr(sandbox, "extra_arguments", f" {arguments}")


def write(key: str, count: int = 1) -> Step:
    def step(sandbox: Sandbox) -> None:
        for _ in range(count):
            sandbox.nodes[1].client.config.put(key, "25")

    return step


def other_cluster(sandbox: Sandbox) -> None:
    sandbox.run("paxos init other --replicas 1 --base-port 7004")
    sandbox.start_node("other/cluster.toml", 1)
    sandbox.replacements["other.example:7001"] = "127.0.0.1:7004"


def first_request(sandbox: Sandbox) -> None:
    sandbox.nodes[1].client.config.put("k", "1")
    sandbox.replacements["17.42"] = "1.1"


def worker(sandbox: Sandbox) -> None:
    running = sandbox.start("paxos worker --name edge-1 --kind edge --exec cat --json")
    wait_until(lambda: running.has_printed('"registered"'), running.output)


def edge_with_a_queue(sandbox: Sandbox) -> None:
    listen = sandbox.localize("tcp://127.0.0.1:7101")
    edge = paxos.blocking.open_edge(sandbox.nodes[1].url, "edge", scope=["site-7/"], listen=listen)
    sandbox.cleanup.callback(edge.close)
    paxos.typed.BlockingClient(edge.client, "shop").send(Sell("lamp"))


def finished_task(sandbox: Sandbox) -> None:
    sandbox.run("paxos task submit t-1 hello --kind echo")
    sandbox.run("paxos task watch t-1")


def dead_task(sandbox: Sandbox) -> None:
    sandbox.start("paxos worker --name edge-1 --exec false")
    sandbox.run("paxos task submit t-1 --kind detect --attempts 1")
    wait_until(lambda: sandbox.run("paxos task list --state dead --ids").stdout, "a dead task")


@tasks.task
def report() -> None:
    """The function of the schedule ``nightly``."""


def schedule(sandbox: Sandbox) -> None:
    sandbox.nodes[1].client.tasks.schedule(tasks.Schedule("nightly", cron="@daily"), report)


def running_rollout(sandbox: Sandbox) -> None:
    rollout = sandbox.start("paxos rollout start faster cam-3/fps=30 --soak 1h")
    wait_until(lambda: "faster" in sandbox.run("paxos rollout status").stdout, rollout.output)


def all_nodes_have_applied(sandbox: Sandbox) -> None:
    def applied_slots() -> list[int | None]:
        status = json.loads(sandbox.run("paxos status --json").stdout)
        return [row["applied_through"] for row in status["nodes"]]

    wait_until(lambda: all(applied_slots()), "every node has applied a slot")


def task_module(_: Sandbox) -> None:
    Path("myapp").mkdir()
    Path("myapp/tasks.py").write_text(TASK_MODULE)


def learners(*nodes: int) -> Step:
    def step(sandbox: Sandbox) -> None:
        for node in nodes:
            url = f"tcp://127.0.0.1:{7000 + node}"
            sandbox.run(f"paxos member add --as learner --url {url} node-{node}")
            sandbox.start_node(f"node-{node}/cluster.toml", node)

    return step


def other_peers(own: str) -> Step:
    """Start the other nodes, because a cluster forms only with all of its peers."""

    def step(sandbox: Sandbox) -> None:
        sandbox.variables["PAXOS_PEERS"] = sandbox.localize(PEERS)
        for data, url in zip("abc", PEERS.split(","), strict=True):
            if data != own:
                sandbox.start(f"paxos serve --data {data} --url {url}")

    return step


def archiving_node(sandbox: Sandbox) -> None:
    url = sandbox.variables["PAXOS_PEERS"] = sandbox.localize("tcp://127.0.0.1:7001")
    node = sandbox.start(f"paxos serve --data a --url {url} --archive archive")
    sandbox.run("paxos config put k v --timeout 60")
    wait_until(lambda: any(Path("archive").rglob("*.log")), node.output)


def incident_logs(_: Sandbox) -> None:
    Path("cluster").mkdir()
    write_logs(
        Path("cluster"), PAUSED_LEADER[::-1]
    )  # the paused node first: it explains the change


def copy_of_a_node(sandbox: Sandbox) -> None:
    sandbox.start_cluster(1, "--machine bank=examples.bank:machine")
    paxos.typed.BlockingClient(sandbox.nodes[1].client, "bank").submit(Deposit("ann", 1))
    sandbox.stop_cluster()
    shutil.copytree("cluster/node-1", "copy-of-node-1")
    shutil.copy("cluster/cluster.toml", ".")


def embedded_survivor(sandbox: Sandbox) -> None:
    """Leave one of three directories, whose cluster file does not name the machine's code."""
    factory = sandbox.replacements["shop:make_machine"] = "examples.bank:machine"
    sandbox.start_cluster(3, f"--machine shop={factory}")
    paxos.typed.BlockingClient(sandbox.nodes[1].client, "shop").submit(Deposit("ann", 1))
    sandbox.stop_cluster()
    shutil.copytree("cluster/node-1", "survivor/node-1")
    settings = Path(sandbox.variables.pop(CONFIG_ENV_VAR)).read_text()
    Path("survivor/cluster.toml").write_text(settings.replace(factory, ""))


def confirm_recovery(sandbox: Sandbox) -> None:
    """Without a terminal, an option replaces the prompt."""
    sandbox.extra_arguments = f" --yes-lose-data {load('cluster/cluster.toml').cluster}"


ONE, THREE = cluster(1), cluster(3)
FPS = "site-7/cam-3/fps"
TASK = "paxos task submit t-1 hello --kind echo"
SCHEMA = """echo '{"type": "integer"}' | paxos config schema set '*/*/fps' -"""
SITE = "paxos report site-7"
PAUSED_ROLLOUT = (
    ONE,
    SITE,
    "paxos report site-8",
    "paxos rollout start faster cam-3/fps=30 --canary site-7 --by-hand --soak 0s",
)
SHARED_CA = ("paxos cert init --shared ca", "paxos cert issue client alice alice --shared ca")
SECURE = cluster(1, "--secure")
GRANTS = (
    SECURE,
    "paxos access grant admin administer",
    "paxos access grant alice read,write site-7",
    "paxos access grant alice submit resize",
    "paxos access grant alice member cameras",
)

SETUPS: dict[str, tuple[Step, ...]] = {
    r"paxos (demo|init)": (),
    r"serve --config c/": ("paxos init c --replicas 1 --base-port 7001",),
    r"serve .*--log-format": (),
    r"paxos bootstrap": (other_peers(""),),
    r"serve --data a": (other_peers("a"),),
    r"serve --data b": (other_peers("b"),),
    r"serve --data c": (other_peers("c"),),
    r"paxos edge queue": (ONE, edge_with_a_queue, append("--endpoints tcp://127.0.0.1:7101")),
    r"paxos edge": (ONE, append("--listen tcp://127.0.0.1:7101")),
    r"paxos gateway": (ONE, append("--listen 127.0.0.1:2379")),
    r"paxos worker": (ONE, task_module, append("--json")),
    r"other\.example": (ONE, write(FPS), other_cluster),
    r"config get site-7/logo": (ONE, "paxos config put site-7/logo --file logo.png"),
    r"config get site-7/fps": (ONE, write("site-7/fps")),
    r"config schema (show|remove)": (ONE, SCHEMA),
    r"config compact 900": (ONE, write(FPS, 900)),
    r"config watch .*--from-revision 12": (ONE, write(FPS, 12)),
    r"config effective": (ONE, write("eu/site-7/cam-3/fps")),
    r"paxos config": (ONE, write(FPS, 4)),
    r"task submit t-1": (ONE,),
    r"task cancel": (ONE, *(f"paxos task submit t-{n} --kind echo" for n in (1, 2, 3))),
    r"task retry|--state dead": (ONE, dead_task),
    r"task show t-1 --raw": (ONE, worker, finished_task),
    r"task (schedules|unschedule)": (ONE, schedule),
    r"task (explain|logs|watch)|paxos node|--node edge-1": (ONE, worker, TASK),
    r"paxos task": (ONE, TASK),
    r"paxos fleet": (ONE, "paxos report site-9", "paxos report eu/site-7"),
    r"rollout start": (ONE, SITE, append("--soak 0s")),
    r"rollout pause": (ONE, SITE, running_rollout),
    r"rollout forget": (*PAUSED_ROLLOUT, "paxos rollout rollback faster"),
    r"paxos rollout": PAUSED_ROLLOUT,
    r"cert init --shared": (),
    r"cert issue .*--shared": SHARED_CA[:1],
    r"cert .*--shared": SHARED_CA,
    r"cert init": (Sandbox.init_cluster,),
    r"cert (issue|renew|revoke) client|cert list": (
        cluster_with_a_secret,
        "paxos cert issue client alice alice",
    ),
    r"cert issue node 4": (
        SECURE,
        "paxos member add --as learner --url tcp://127.0.0.1:7004 node-4",
    ),
    r"site add": (SECURE,),
    r"site remove": (SECURE, "paxos site add site-7"),
    r"paxos access": GRANTS,
    r"member promote": (THREE, learners(4, 5)),
    r"member (remove|update) 4": (cluster(5),),
    r"paxos (member|transfer-leader|status)": (THREE,),
    r"--node 2": (THREE, write(FPS), all_nodes_have_applied),
    r"explain 17\.42": (ONE, first_request),
    r"paxos incident": (incident_logs,),
    r"quota --machine shop": (cluster(1, "--machine shop=examples.bank:machine"),),
    r"paxos archive": (archiving_node,),
    r"paxos bench": (ONE, append("--duration 0.1 --warmup 0")),
    r"paxos restore|backup --verify": (ONE, write(FPS), "paxos backup monday.backup"),
    r"recover .*--machine": (embedded_survivor, confirm_recovery),
    r"paxos recover": (THREE, write(FPS), Sandbox.stop_cluster, confirm_recovery),
    r"inspect .*--replay": (copy_of_a_node,),
    r"paxos inspect [^-]": (ONE, write(FPS), Sandbox.stop_cluster),
    r"": (ONE, write(FPS)),
}
"""The steps that precede an example. The first pattern that occurs in its line applies."""


def prepare(sandbox: Sandbox, line: str) -> None:
    """Bring the sandbox into the state that an example assumes."""
    for step in next(steps for pattern, steps in SETUPS.items() if re.search(pattern, line)):
        if isinstance(step, str):
            sandbox.run(step)
        else:
            step(sandbox)

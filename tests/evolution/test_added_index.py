"""A rolling restart adds an index under load, with no failed request, wrong answer or election."""

from __future__ import annotations

import itertools
import random
from collections import defaultdict
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path

import pytest
import trio

import paxos
from paxos import cluster, service, typed
from paxos.testing.processes import free_base_port, replica_processes, serve_command
from tests.cli.replicas import STABLE_ELECTION_TIMEOUT_S
from tests.evolution import blog
from tests.evolution.rollout import NODES, TIMEOUT_S, WRITE_PAUSE_S, code_directory
from tests.waiting import until

SCANNING = Path(blog.__file__).read_text(encoding="utf-8")
WITH_INDEX = {
    "    revision: int = 0\n": (
        '    revision: int = 0\n    by_author = typed.Index("articles", "author", "created")\n'
    ),
    "sorted(key for key, each in self.articles.items() if each.author == author)": (
        "self.by_author.find_keys(author)"
    ),
}
AS_VERSION_2 = {
    "import paxos\n": "import blog_v1\nimport paxos\n",
    "Replace, WrittenBy)": "Replace, WrittenBy, version=2, previous=blog_v1.machine())",
}
AUTHORS = range(5)
"""The authors whose articles the load changes and reads."""
BATCH, WRITES_PER_STEP = 500, 40
SCANNED_ARTICLES_MAX = 1_000
"""Above this size, no command looks up an author until the index is in force.

Its scan would take seconds, and followers that have the index replace a leader that is stuck.
"""


def edited(replacements: dict[str, str]) -> str:
    source = SCANNING
    for old, new in replacements.items():
        assert source.count(old) == 1, old
        source = source.replace(old, new)
    return source


class Load:
    """One writer and one reader, which compare every answer with a model."""

    def __init__(self, writer: typed.Client, readers: list[typed.Client]) -> None:
        self._writer, self._readers, self._rng = writer, readers, random.Random(1)
        self._keys: defaultdict[int, set[int]] = defaultdict(set)
        self._next_key = 0
        self._history: list[list[list[int]]] = [[]]  # by revision and author
        self._acknowledged = 0
        self._articles, self._is_lookup_due = 0, False
        self._reads = 0

    async def fill(self, articles: int) -> None:
        self._articles = articles
        for _ in range(articles // BATCH):
            await self._publish([(self._next_key + n) % (articles // 10) for n in range(BATCH)])

    async def _submit(self, command: typed.Command, expected: object = None) -> None:
        self._history.append([sorted(self._keys[author]) for author in AUTHORS])
        assert await self._writer.submit(command) == expected
        self._acknowledged += 1

    async def _publish(self, authors: list[int]) -> None:
        new = dict(enumerate(authors, self._next_key))
        self._next_key += len(new)
        for key, author in new.items():
            self._keys[author].add(key)
        await self._submit(blog.Publish(new))

    async def write_forever(self) -> None:
        while True:
            old, new = self._rng.sample(AUTHORS, 2)
            await self._publish([old])
            key = self._rng.choice(sorted(self._keys[old]))
            self._keys[old].remove(key)
            self._keys[new].add(key)
            if self._is_lookup_due:  # rare, because its scan makes a node without the index lag
                self._is_lookup_due = False
                self._keys[new].remove(oldest := min(self._keys[new]))
                await self._submit(blog.Replace(key, new), oldest)
            else:
                await self._submit(blog.Transfer(key, new))
            await trio.sleep(WRITE_PAUSE_S)

    async def read_forever(self) -> None:
        for reader, author in zip(itertools.cycle(self._readers), itertools.cycle(AUTHORS)):
            least = self._acknowledged
            revision, keys = await reader.read(blog.WrittenBy(author))
            assert revision >= least
            assert keys == self._history[revision][author]
            self._reads += 1
            await trio.sleep(WRITE_PAUSE_S)

    async def progress(self, *, has_index: bool = False) -> None:
        """Wait for writes, of which one looks up an author, and then for a read at every node."""
        self._is_lookup_due = has_index or self._articles <= SCANNED_ARTICLES_MAX
        revision = self._acknowledged + WRITES_PER_STEP
        await until(lambda: self._acknowledged >= revision)
        reads = self._reads + len(self._readers) + 1
        await until(lambda: self._reads >= reads)


async def roll_out(file: cluster.ClusterFile, processes, load: Load, source: str) -> None:
    """Restart the followers and then the leader with new code."""

    async def statuses() -> list[dict]:
        return [await service.node_status(file.urls[node]) for node in processes.running]

    async def election_round() -> int:
        return max(int(each["promised"].partition(".")[0]) for each in await statuses())

    async def is_settled() -> bool:
        machines = [each["machines"]["blog"] for each in await statuses()]
        return all(each["version"] == (2 if "version=2" in source else 1) for each in machines)

    await load.progress()
    leader, first_round = (await statuses())[0]["leader"], await election_round()
    for node in sorted(NODES, key=lambda each: each == leader):
        assert await processes.stop(node) == 0, processes.log_tail(node)
        (code_directory(file, node) / "blog.py").write_text(source, encoding="utf-8")
        await processes.start(node)
        await load.progress()
        assert await election_round() == first_round + (node == leader)  # its failover
    await until(is_settled)
    await load.progress(has_index=True)
    assert await election_round() == first_round + 1
    assert not any(each["differs"] for each in await statuses())


@pytest.mark.parametrize(
    "articles",
    [
        pytest.param(1_000, marks=pytest.mark.slow),
        pytest.param(100_000, marks=[pytest.mark.nightly, pytest.mark.alone]),
    ],
)
@pytest.mark.parametrize(
    "edits", [WITH_INDEX, WITH_INDEX | AS_VERSION_2], ids=["same version", "new version"]
)
def test_index_added_under_load_causes_no_failure_or_election(tmp_path, edits, articles):
    file = cluster.bootstrap_cluster(
        tmp_path, replicas=3, machines={"blog": "blog:machine"}, base_port=free_base_port(3)
    )
    if articles <= SCANNED_ARTICLES_MAX:  # this size runs beside other tests
        timing = replace(file.timing, election_timeout_s=STABLE_ELECTION_TIMEOUT_S)
        file.path.write_text(cluster.dump(replace(file, timing=timing)), encoding="utf-8")
    for node in NODES:
        code_directory(file, node).mkdir()
        for name in ("blog.py", "blog_v1.py"):
            (code_directory(file, node) / name).write_text(SCANNING, encoding="utf-8")

    def command(node: int) -> list[str]:
        return ["env", f"PYTHONPATH={code_directory(file, node)}", *serve_command(file.path)(node)]

    async def main() -> None:
        async with AsyncExitStack() as stack:
            processes = await stack.enter_async_context(replica_processes(command, tmp_path))
            await processes.start_all(NODES)
            clients = [paxos.open_client(file, timeout=TIMEOUT_S, near=n) for n in (None, *NODES)]
            writer, *readers = [
                typed.Client(await stack.enter_async_context(each), "blog") for each in clients
            ]
            load = Load(writer, readers)
            await load.fill(articles)
            for node in NODES[1:]:  # node 1 replays its whole log
                await service.take_snapshot(file.urls[node])
            async with trio.open_nursery() as nursery:
                nursery.start_soon(load.write_forever)
                nursery.start_soon(load.read_forever)
                await roll_out(file, processes, load, edited(edits))
                nursery.cancel_scope.cancel()

    trio.run(main)

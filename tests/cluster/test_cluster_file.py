"""The cluster file: writing, parsing, validation errors and bootstrap."""

from __future__ import annotations

from dataclasses import fields, replace
from pathlib import Path

import pytest

import transports
from paxos import cluster
from paxos.cluster import ClusterFile, ClusterFileInvalid, NodeEntry
from paxos.cluster.lineage import Origin
from paxos.core.config import FEATURE, Part
from paxos.core.consensus.quorum import Quorums
from paxos.core.ids import Voter
from paxos.core.limits import Limits, Timing
from paxos.runtime.options import NodeOptions

PATH = Path("somewhere/cluster.toml")
CLUSTER = "0123456789abcdef0123456789abcdef"
MACHINES = {"config": "statemachines.edge_config:EdgeConfig"}


def three_nodes() -> ClusterFile:
    nodes = tuple(
        NodeEntry(n, f"tcp://127.0.0.1:{7000 + n}", f"node-{n}", 100 + n) for n in (1, 2, 3)
    )
    return ClusterFile(PATH, CLUSTER, nodes, MACHINES, feature=FEATURE)


def joined_node(node: int = 5) -> NodeEntry:
    return NodeEntry(node, f"tcp://127.0.0.1:{7000 + node}", f"node-{node}", 100 + node)


def edited(old: str, new: str, count: int = 1) -> str:
    text = cluster.dump(three_nodes())
    assert old in text
    return text.replace(old, new, count)


def parse_error(text: str) -> str:
    with pytest.raises(ClusterFileInvalid) as caught:
        cluster.parse(text, PATH)
    assert str(PATH) in str(caught.value)
    return str(caught.value)


def test_cluster_file_round_trips() -> None:
    original = replace(
        three_nodes(),
        alpha=7,
        limits=Limits(batch_bytes_max=123_456),
        timing=Timing(election_timeout_s=2.5),
        serving=NodeOptions(sync="thread"),
        storage="sqlite",
        machines={"config": "a.b:C", 'odd "name"\t': "x:Y"},
        feature=1,
        joined=(joined_node(5), joined_node(7)),
    )
    assert cluster.parse(cluster.dump(original), PATH) == original


def test_cluster_file_without_optional_tables_has_the_defaults() -> None:
    text = cluster.dump(three_nodes())
    short = text[: text.index("[limits]")]
    assert cluster.parse(short, PATH) == three_nodes()


def test_cluster_file_comments_mention_every_key() -> None:
    shapes = {
        "nodes": NodeEntry,
        "joined": NodeEntry,
        "limits": Limits,
        "timing": Timing,
        "serving": NodeOptions,
        "origin": Origin,
    }
    for table, shape in shapes.items():
        assert set(cluster.KEYS[table]) == {item.name for item in fields(shape)}
    origin = Origin("a" * 32, 7, ("tcp://a:1",), True, 9, ("a" * 32,), "a" * 32, ("slot 7",))
    text = cluster.dump(replace(three_nodes(), joined=(joined_node(),), origin=origin))
    assert cluster.parse(text, Path("cluster.toml")).origin == origin
    for keys in cluster.KEYS.values():
        for comment in keys.values():
            assert f"# {comment}\n" in text


def test_newer_keys_are_written_only_when_set() -> None:
    text = cluster.dump(three_nodes())
    assert "\n# origins = []\n" in text
    assert not [key for key in cluster.LATER_KEYS if f"\n{key} = " in text]
    serving = NodeOptions(origins=("https://a.example", "http://b.example:8080"))
    file = replace(three_nodes(), serving=serving)
    assert '\norigins = ["https://a.example", "http://b.example:8080"]\n' in cluster.dump(file)
    assert cluster.parse(cluster.dump(file), PATH) == file


@pytest.mark.parametrize(
    "value", ['"https://a.example"', '["a.example"]', '["https://a/b"]', "[1]"]
)
def test_invalid_websocket_origin_is_rejected(value: str) -> None:
    text = parse_error(edited("# origins = []", f"origins = {value}"))
    assert "'origins'" in text
    assert "https://console.example" in text


@pytest.mark.parametrize("address", ["127.0.0.1:9101", "[::1]:9101", "monitor.example:80"])
def test_per_node_http_address_overrides_the_global_one(address: str) -> None:
    text = edited('# http = ""\n\n[[nodes]]', f'http = "{address}"\n\n[[nodes]]')
    text = text.replace('# http = ""', 'http = "0.0.0.0:9"')  # in the table for all
    file = cluster.parse(text, PATH)
    assert [file.http(node) for node in (1, 2)] == [address, "0.0.0.0:9"]
    assert cluster.parse(cluster.dump(file), PATH) == file


@pytest.mark.parametrize(
    "value",
    ["9101", '"9101"', '":9101"', '"a.example"', '"http://a:1"', '"a:1/metrics"', '"a:99999"'],
)
def test_invalid_http_address_is_rejected(value: str) -> None:
    text = parse_error(edited('# http = ""', f"http = {value}"))
    assert "[[nodes]] number 1: key 'http'" in text
    assert '"127.0.0.1:9101"' in text


def test_sizes_and_durations_accept_units() -> None:
    text = edited("kept_bytes = 8388608", 'kept_bytes = "16MiB"')
    text = text.replace("heartbeat_interval_s = 0.1", 'heartbeat_interval_s = "50ms"')
    text = text.replace("election_timeout_s = 0.5", 'election_timeout_s = "2s"')
    loaded = cluster.parse(text, PATH)
    assert loaded.limits.kept_bytes == 16 * 2**20
    assert (loaded.timing.heartbeat_interval_s, loaded.timing.election_timeout_s) == (0.05, 2.0)


@pytest.mark.parametrize(
    ("old", "new", "why"),
    [
        ("kept_bytes = 8388608", 'kept_bytes = "much"', "write it like 64KiB"),
        ("kept_bytes = 8388608", 'kept_bytes = "0B"', "an integer of at least 1"),
        ("kept_entries = 10000", 'kept_entries = "10KB"', "an integer of at least 1"),
        ("election_timeout_s = 0.5", 'election_timeout_s = "soon"', "write it like 90, 90s"),
        ("election_timeout_s = 0.5", "election_timeout_s = nan", "a number of seconds"),
        ("election_timeout_s = 0.5", 'election_timeout_s = "2d"', "at most 86400"),
    ],
)
def test_invalid_size_or_duration_is_rejected(old: str, new: str, why: str) -> None:
    assert why in parse_error(edited(old, new))


def test_urls_may_use_a_registered_custom_transport(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    text = edited("tcp://127.0.0.1:7001", "pigeon://loft/1")
    assert "one of memory, tcp, unix, ws" in parse_error(text)
    monkeypatch.setattr(transports, "_factories", dict(transports._factories))
    transports.register(transports.MemoryTransport, "pigeon")
    assert cluster.parse(text, PATH).urls[1] == "pigeon://loft/1"


def test_cluster_file_read_from_disk_finds_its_data_directories(tmp_path: Path) -> None:
    path = tmp_path / "cluster.toml"
    path.write_text(cluster.dump(three_nodes()))
    loaded = cluster.load(path)
    assert loaded.data_directory(2) == tmp_path / "node-2"
    assert loaded.voter(3) == Voter(3, 103)
    assert loaded.urls[1] == "tcp://127.0.0.1:7001"
    founding = loaded.configurations().at(1)
    assert founding.quorums.is_phase2({Voter(1, 101), Voter(3, 103)})
    assert founding.feature == FEATURE
    assert [member.url for member in founding.members] == [*loaded.urls.values()]


def test_feature_level_defaults_to_1() -> None:
    loaded = cluster.parse(edited(f"feature = {FEATURE}\n", ""), PATH)
    assert loaded.feature == 1
    assert loaded.configurations().at(1).feature == 1
    assert loaded == replace(three_nodes(), feature=1)


def test_joined_nodes_do_not_change_the_initial_configuration() -> None:
    # It reuses the URL of a removed initial node, and the entries may be in any order.
    entry = replace(joined_node(5), url="tcp://127.0.0.1:7001")
    text = cluster.dump(replace(three_nodes(), joined=(joined_node(7), entry)))
    loaded = cluster.parse(text, PATH)
    assert loaded.joined == (entry, joined_node(7))
    assert loaded.node(5) == entry
    assert loaded.voter(5) == Voter(5, 105)
    assert loaded.identity(5).incarnation == 105
    assert loaded.data_directory(5) == PATH.parent / "node-5"
    assert list(loaded.urls) == [1, 2, 3, 5, 7]
    # The initial configuration is unchanged.
    assert loaded.configurations().at(1) == three_nodes().configurations().at(1)
    with pytest.raises(
        ClusterFileInvalid, match="no node 4; the file has nodes 1 to 3 and 5 and 7"
    ):
        loaded.node(4)


@pytest.mark.parametrize(
    ("old", "new", "parts"),
    [
        (
            "id = 5",
            "id = 3",
            ["[[joined]] number 1", "ID 3 of an initial node", "never reused"],
        ),
        ("id = 5", "id = 7", ["[[joined]] number 1 and number 2", "'id', 7"]),
        ('"node-5"', '"./node-7"', ["[[joined]] number 1 and number 2", "'data'"]),
        ('"node-5"', '"node-1/"', ["[[joined]] number 1", "'data' of an initial node"]),
        ("tcp://127.0.0.1:7005", "7005", ["[[joined]] number 1", "'url'"]),
        ("incarnation = 105", "", ["[[joined]] number 1", "'incarnation' is missing"]),
        ("incarnation = 105", "incarnation = 105\nport = 1", ["[[joined]] number 1", "'port'"]),
    ],
)
def test_invalid_joined_node_error_identifies_the_entry(
    old: str, new: str, parts: list[str]
) -> None:
    text = cluster.dump(replace(three_nodes(), joined=(joined_node(5), joined_node(7))))
    assert old in text
    said = parse_error(text.replace(old, new))
    for part in parts:
        assert part in said


def test_initial_configuration_includes_witnesses_and_learners() -> None:
    one, two, three = three_nodes().nodes
    nodes = (one, two, replace(three, part="witness"), replace(joined_node(4), part="learner"))
    loaded = cluster.parse(cluster.dump(replace(three_nodes(), nodes=nodes)), PATH)
    assert loaded.nodes == nodes
    founding = loaded.configurations().at(1)
    assert [member.part for member in founding.members] == [
        Part.VOTER,
        Part.VOTER,
        Part.WITNESS,
        Part.LEARNER,
    ]
    assert founding.quorums == Quorums.majority([loaded.voter(node) for node in (1, 2, 3)])


def test_invalid_initial_roles_are_rejected() -> None:
    text = cluster.dump(three_nodes())
    said = parse_error(text.replace('part = "voter"', 'part = "witness"'))
    assert "do not form a valid cluster: the full voters" in said
    said = parse_error(text.replace('part = "voter"', 'part = "leader"', 1))
    assert "[[nodes]] number 1: key 'part' is 'leader'; it must be one of: 'voter', " in said


def test_joined_setting_must_be_an_array_of_tables() -> None:
    text = cluster.dump(three_nodes())
    assert "write [[joined]]" in parse_error(text + "\n[joined]\n")
    assert "write [[joined]]" in parse_error("joined = [1]\n" + text)


def test_more_than_99_nodes_are_rejected() -> None:
    many = tuple(joined_node(node) for node in range(4, 101))
    assert "more than 99" in parse_error(cluster.dump(replace(three_nodes(), joined=many)))
    fewer = replace(three_nodes(), joined=many[:-1])
    assert cluster.parse(cluster.dump(fewer), PATH) == fewer


def test_missing_cluster_file_error_suggests_init(tmp_path: Path) -> None:
    with pytest.raises(ClusterFileInvalid, match="paxos init"):
        cluster.load(tmp_path / "none.toml")


@pytest.mark.parametrize(
    ("old", "new", "parts"),
    [
        ("id = 2", "id = 1", ["number 1", "number 2", "'id'", "its own"]),
        ("id = 3", "id = 4", ["node 3 is missing", "1 to 3"]),
        ("id = 3", "id = true", ["number 3", "'id'", "an integer"]),
        ("id = 3", "", ["number 3", "'id' is missing"]),
        (":7002", ":7001", ["number 1", "number 2", "'url'"]),
        ('"node-2"', '"./node-1"', ["number 1", "number 2", "'data'"]),
        ("tcp://127.0.0.1:7002", "127.0.0.1:7002", ["number 2", "'url'", "tcp://127.0.0.1:7001"]),
        ("tcp://127.0.0.1:7002", "tcp://127.0.0.1", ["'url'", "port"]),
        ("tcp://127.0.0.1:7002", "tcp://127.0.0.1:99999", ["'url'", "65535"]),
        ("tcp://127.0.0.1:7002", "tcp://127.0.0.1:0", ["'url'", "port"]),
        ("[timing]", "[[timing]]", ["'timing'", "table"]),
        ('data = "node-3"', "data = 3", ["number 3", "'data'", "non-empty string"]),
        ("batch_bytes_max = 1048576", "command_bytes_max = 4194304", ["TOML"]),
        ("command_bytes_max = 2097152", "command_bytes_max = 4194304", ["submission_bytes_max"]),
        ("tcp://127.0.0.1:7002", "http://127.0.0.1:7002", ["'url'", "tcp, unix, ws"]),
        ("tcp://127.0.0.1:7002", "tcp://127.0.0.1:7002/x", ["'url'", "nothing may follow"]),
        (CLUSTER, "xyz", ["'cluster'", "32"]),
        ("alpha = 64", "alpha = 0", ["'alpha' is 0", "an integer"]),
        (f"feature = {FEATURE}", "feature = 0", ["'feature' is 0", "an integer"]),
        (f"feature = {FEATURE}", "feature = 99", ["'feature' is 99", f"up to {FEATURE}", "later"]),
        (
            "snapshot_chunk_bytes = 1048576",
            "snapshot_chunk_bytes = 4194305",
            ["[limits]", "largest chunk"],
        ),
        ("alpha = 64", "alpha = 64\nalfa = 3", ["'alfa'", "did you mean 'alpha'"]),
        ("sessions_max =", "session_max =", ["[limits]", "did you mean 'sessions_max'"]),
        ("[serving]", "[serving]\nzzz = 1", ["[serving]", "'zzz'", "valid keys"]),
        (
            "sessions_max = 10000",
            "sessions_max = 1.5",
            ["[limits]", "'sessions_max'", "an integer"],
        ),
        ("batch_bytes_max = 1048576", "batch_bytes_max = 8000000", ["[limits]", "frame"]),
        ("pending_bytes_max = 67108864", "pending_bytes_max = 9", ["[limits]", "pending_bytes"]),
        ("election_timeout_s = 0.5", "election_timeout_s = 0.1", ["[timing]", "heartbeat"]),
        ("election_timeout_s = 0.5", "election_timeout_s = -1", ["[timing]", "above 0"]),
        ("election_timeout_s = 0.5", "election_timeout_s = nan", ["[timing]", "above 0"]),
        ('sync = "inline"', 'sync = "never"', ["[serving]", "'sync'", "'thread'"]),
        ('storage = "segments"', 'storage = "memory"', ["'storage'", "'sqlite'"]),
        ("config = ", "#", ["[machines]", "no state machine"]),
        (MACHINES["config"], "EdgeConfig", ["[machines]", "'config'", "module:Class"]),
        ("alpha = 64", "alpha =", ["TOML", "line"]),
        ("[timing]", "[limits]", ["TOML"]),
    ],
)
def test_invalid_setting_error_identifies_the_key(old: str, new: str, parts: list[str]) -> None:
    text = parse_error(edited(old, new))
    for part in parts:
        assert part in text


def test_cluster_file_without_nodes_is_refused() -> None:
    text = cluster.dump(three_nodes())
    start, end = text.index("[[nodes]]"), text.index("# The replicated state machines")
    assert "no nodes are defined" in parse_error(text[:start] + text[end:])


def test_bootstrap_creates_the_cluster_file_and_data_directories(tmp_path: Path) -> None:
    made = cluster.bootstrap_cluster(
        tmp_path / "new", replicas=3, machines=MACHINES, base_port=9100
    )
    assert cluster.load(made.path) == made
    assert [entry.url for entry in made.nodes] == [
        f"tcp://127.0.0.1:{p}" for p in (9100, 9101, 9102)
    ]
    assert all(made.data_directory(entry.id).is_dir() for entry in made.nodes)
    assert len({entry.incarnation for entry in made.nodes}) == 3
    assert made.feature == FEATURE


def test_bootstrap_rejects_a_non_empty_directory(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("precious")
    with pytest.raises(ClusterFileInvalid, match="not an empty directory"):
        cluster.bootstrap_cluster(tmp_path, replicas=3, machines=MACHINES)
    assert [entry.name for entry in tmp_path.iterdir()] == ["file"]


def test_bootstrap_with_an_invalid_argument_creates_nothing(tmp_path: Path) -> None:
    with pytest.raises(ClusterFileInvalid, match="port"):
        cluster.bootstrap_cluster(tmp_path / "new", replicas=3, machines=MACHINES, base_port=65_534)
    assert list(tmp_path.iterdir()) == []


def test_failed_bootstrap_cleans_up(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    made: list[int] = []

    def create(file: ClusterFile, node: int) -> None:
        if node == 3:
            raise OSError("no space left on device")
        file.data_directory(node).mkdir()
        made.append(node)

    monkeypatch.setattr(cluster.bootstrap, "create_data_directory", create)
    with pytest.raises(OSError, match="no space"):
        cluster.bootstrap_cluster(tmp_path / "new", replicas=3, machines=MACHINES)
    assert made == [1, 2]
    assert list((tmp_path / "new").iterdir()) == []


def test_bootstrap_rejects_too_many_replicas(tmp_path: Path) -> None:
    with pytest.raises(ClusterFileInvalid, match="between 1 and 9"):
        cluster.bootstrap_cluster(tmp_path / "new", replicas=10, machines=MACHINES)


def test_unknown_node_error_lists_the_valid_ids() -> None:
    with pytest.raises(ClusterFileInvalid, match="no node 4; the file has nodes 1 to 3"):
        three_nodes().voter(4)


def test_object_that_a_program_builds_keeps_the_level_of_release_0_10():
    assert ClusterFile(PATH, CLUSTER, (), MACHINES).feature == 11

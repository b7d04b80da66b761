"""Tuning keys from arguments, flags and variables."""

from __future__ import annotations

import json
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

import paxos
from paxos.cluster import ClusterFile
from paxos.cluster.model import SETTING_FIELDS
from paxos.cluster.tuning import VARIABLE_KEYS, describe_settings, read_tuning
from paxos.core.limits import Timing
from paxos.formation.records import file_from_record, inherited_settings, record_from_file
from paxos.formation.settings import read_settings
from paxos.runtime.options import NodeOptions
from tests.cli.replicas import paxos as run_command

URL = "tcp://127.0.0.1:7001"
DEFAULTS = ClusterFile(Path("cluster.toml"), "", (), {"m": "a:B"})
PROXY = "http://ann:hunter2@127.0.0.1:3128"


@pytest.fixture
def member(tmp_path):
    """The directory of a node that has been a member."""
    (tmp_path / "member").mkdir()
    (tmp_path / "member" / "cluster.toml").touch()
    return tmp_path / "member"


@pytest.fixture
def stored(tmp_path):
    paxos.cluster.bootstrap_cluster(tmp_path / "c", replicas=1, machines={"m": "a:B"})
    return paxos.cluster.load(tmp_path / "c" / "cluster.toml")


def test_argument_precedes_variable_which_precedes_file_and_default(monkeypatch):
    file = replace(DEFAULTS, timing=Timing(0.2, 1.0, 0.3))
    monkeypatch.setenv("PAXOS_ELECTION_TIMEOUT_S", "3")
    monkeypatch.setenv("PAXOS_HEARTBEAT_INTERVAL_S", "250ms")
    tuned = read_tuning({"election_timeout_s": 2, "heartbeat_interval_s": None}).apply(file)
    assert tuned.timing == Timing(0.25, 2.0, 0.3, 0.02)
    assert describe_settings(tuned, "") == {
        "heartbeat_interval_s": {"value": 0.25, "source": "PAXOS_HEARTBEAT_INTERVAL_S"},
        "election_timeout_s": {"value": 2.0, "source": "argument"},
        "resend_interval_s": {"value": 0.3, "source": "file"},
    }
    assert tuned.without_overrides() == file


@pytest.mark.parametrize("key", VARIABLE_KEYS)
def test_every_key_has_the_same_value_as_argument_flag_and_variable(monkeypatch, key):
    examples = {
        "origins": (("https://a.example", "http://b:1"), "https://a.example, http://b:1"),
        "forwarded_by": (("10.0.0.5",), '["10.0.0.5"]'),
        "connect_proxy": (PROXY, PROXY),
        "sync": ("thread", "thread"),
        "http_values": ("hide", "hide"),
    }
    default = SETTING_FIELDS[key].default
    value, text = examples.get(key) or (default + type(default)(1.1), None)
    text = text or str(value)
    assert read_tuning({key: value}).values == read_tuning({key: text}).values == {key: value}
    monkeypatch.setenv(f"PAXOS_{key.upper()}", text)
    assert read_tuning(None).values == {key: value}
    json.dumps(read_tuning(None).values)  # processes compare them


def test_values_may_have_units():
    settings = {"kept_bytes": "1MiB", "frame_timeout_s": timedelta(minutes=1), "disk_retry_s": "2s"}
    assert list(read_tuning(settings).values.values()) == [2.0, 60.0, 2**20]


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"election_timeout": 2}, "did you mean 'election_timeout_s'"),
        ({"timing.election-timeout-s": 2}, "did you mean 'election_timeout_s'"),
        ({"max_clients": 2}, "did you mean 'clients_max'"),
        ({"zzz": 2}, "valid keys: .*clients_max"),
        ({"timing": {"election_timeout_s": 2}}, "directly"),
        ({"storage": "sqlite"}, "fixed when the cluster is created"),
        ({"sessions_max": 5}, "equal on all nodes"),
        ({"alpha": 5}, "equal on all nodes"),
        ({"clients_max": "many"}, "clients_max is 'many'; it must be an integer"),
        ({"clients_max": True}, "it must be an integer"),
        ({"election_timeout_s": "nan"}, "election_timeout_s is 'nan'"),
        ({"origins": "[oops"}, "list of browser origins"),
        ({"election_timeout_s": 0.1}, "at least twice heartbeat_interval_s"),
        ({"command_bytes_max": "4MiB"}, "submission_bytes_max must be at least"),
        ("election_timeout_s=2", "must be a dictionary"),
    ],
)
def test_invalid_argument_is_refused_even_by_a_member(member, settings, message):
    with pytest.raises(paxos.ConfigurationInvalid, match=message):
        read_settings(data=member, url=URL, settings=settings).tuning.apply(DEFAULTS)


@pytest.mark.parametrize(
    ("variable", "value", "message"),
    [
        ("PAXOS_SYNC", "1", "must be one of"),
        ("PAXOS_SESSIONS_MAX", "5", "equal on all nodes"),
        ("PAXOS_HEARTBEAT_INTERVAL_S", "1", "at least twice"),
        ("PAXOS_COMMAND_BYTES_MAX", "4MiB", "submission_bytes_max must be at least"),
        ("PAXOS_DEV", "maybe", "1/true/yes/on or 0/false/no/off"),
    ],
)
def test_invalid_variable_stops_only_a_new_node(member, monkeypatch, variable, value, message):
    monkeypatch.setenv(variable, value)
    monkeypatch.setenv("PAXOS_HTTP_VALUES", "hide")
    with pytest.raises(paxos.ConfigurationInvalid, match=f"{variable}.*{message}"):
        read_settings(data=member.parent / "new", url=URL)
    settings = read_settings(data=member, url=URL)
    tuned = settings.tuning.apply(DEFAULTS)
    assert list(tuned.ignored_variables) == [variable]
    assert (list(tuned.overrides), settings.dev) == (["http_values"], False)


def test_keys_are_cross_checked_together_whatever_their_sources(tmp_path, monkeypatch):
    monkeypatch.setenv("PAXOS_HEARTBEAT_INTERVAL_S", "1")
    settings = read_settings(data=tmp_path, url=URL, settings={"election_timeout_s": 5})
    assert settings.tuning.apply(DEFAULTS).timing == Timing(1.0, 5.0)


@pytest.mark.parametrize(
    ("text", "is_on"),
    [*((t, True) for t in ("1", "true", "YES", " on")), *((t, False) for t in ("0", "no", "Off"))],
)
def test_dev_variable_is_a_switch(tmp_path, monkeypatch, text, is_on):
    monkeypatch.setenv("PAXOS_DEV", text)
    assert read_settings(data=tmp_path, url=URL).dev is is_on
    assert read_settings(data=tmp_path, url=URL, dev=not is_on).dev is not is_on


def test_http_is_one_key_under_all_of_its_names(tmp_path, monkeypatch, stored):
    monkeypatch.setenv("PAXOS_HTTP", "127.0.0.1:1")
    assert read_settings(data=tmp_path, url=URL).http == "127.0.0.1:1"
    assert read_settings(data=tmp_path, url=URL, settings={"http": "a:2"}).http == "a:2"
    with pytest.raises(paxos.ConfigurationInvalid, match="twice"):
        read_settings(data=tmp_path, url=URL, http="a:3", settings={"http": "a:2"})
    file = replace(stored, nodes=(replace(stored.nodes[0], http="a:4"),))
    assert read_tuning(None).apply(file).http(1) == "a:4"
    assert read_tuning({"http": "a:2"}).apply(file).http(1) == "a:2"


def test_proxy_password_is_never_shown(monkeypatch):
    tuning = read_tuning({"connect_proxy": PROXY})
    tuned = tuning.apply(replace(DEFAULTS, serving=NodeOptions(connect_proxy=PROXY)))
    monkeypatch.setenv("PAXOS_CONNECT_PROXY", PROXY.replace("http", "gopher"))
    ignored = read_tuning(None).ignored
    assert ignored
    assert "hunter2" not in repr((tuning, tuned, describe_settings(tuned, ""), ignored))


@pytest.mark.parametrize(
    ("option", "message"),
    [
        ("election_timeout_s", "KEY=VALUE"),
        ("election_timeout=2", "did you mean 'election_timeout_s'"),
        ("election_timeout_s=0.01", "at least twice"),
    ],
)
def test_invalid_flag_is_a_usage_error_and_creates_nothing(tmp_path, stored, option, message):
    for node in (("--data", tmp_path / "a", "--url", URL), ("--config", stored.path, "--node", 1)):
        result = run_command("serve", *map(str, node), "--set", option)
        assert (result.exit_code, message in result.output) == (2, True)
    assert not (tmp_path / "a").exists()


def test_new_node_of_a_cluster_file_refuses_an_invalid_variable(stored, monkeypatch):
    monkeypatch.setenv("PAXOS_CLIENTS_MAX", "many")
    result = run_command("serve", "--config", str(stored.path), "--node", "1")
    assert (result.exit_code, "PAXOS_CLIENTS_MAX is 'many'" in result.output) == (2, True)


def test_overrides_are_not_inherited(stored):
    tuned = read_tuning({"election_timeout_s": 2, "clients_max": 7}).apply(stored)
    assert inherited_settings(tuned) == inherited_settings(stored)


def test_empty_node_inherits_serving_keys_that_grant_no_access(stored):
    def inherit(local, **keys):
        record = record_from_file(replace(stored, serving=NodeOptions(**keys)))
        return file_from_record(record, local).serving

    tuned = {"http_values": "hide", "clients_max": 5000}
    assert inherit(DEFAULTS, **tuned) == NodeOptions(**tuned)
    assert inherit(stored, **tuned) == stored.serving  # it still has its own file
    local = {"http": "a:1", "connect_proxy": PROXY, "forwarded_by": ("10.0.0.5",)}
    assert inherit(DEFAULTS, http_values="show", origins=("http://a",), **local) == NodeOptions()

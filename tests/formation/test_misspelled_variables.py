"""A misspelled variable must not silently turn off replication, TLS or the archive."""

from __future__ import annotations

from functools import partial

import pytest
from structlog.testing import capture_logs

import paxos
from paxos.cluster.model import SETTING_FIELDS
from paxos.cluster.tuning import VARIABLE_KEYS
from paxos.core.settings import variable_of
from paxos.formation.settings import read_settings, reject_empty
from paxos.formation.variables import SETTINGS
from paxos.testing.processes import free_base_port
from tests.cli.replicas import paxos as run_command

URL = "tcp://127.0.0.1:7001"


@pytest.mark.parametrize(
    ("variable", "intended"),
    [
        ("PAXOS_ARCHIEVE", "PAXOS_ARCHIVE"),
        ("PAXOS_ARCHIVE_URL", "PAXOS_ARCHIVE"),
        ("paxos_archive", "PAXOS_ARCHIVE"),
        ("PAXOS_CLUSTER_ID", "PAXOS_CLUSTER"),
        ("PAXOS_TLS_CERT_FILE", "PAXOS_TLS_CERT"),
        ("PAXOS_TLS_CERTIFICATE", "PAXOS_TLS_CERT"),
        ("PAXOS_CERT", "PAXOS_TLS_CERT"),
        ("PAXOS_SSL_CERT", "PAXOS_TLS_CERT"),
        ("PAXOS_TLS", "PAXOS_TLS_CERT"),
        ("PAXOS_TLS_BUNDLE", "PAXOS_TLS_CERT"),
        ("PAXSO_TLS_CERT", "PAXOS_TLS_CERT"),
        ("MULTIPAXOS_TLS_CERT", "PAXOS_TLS_CERT"),
        ("PAXOS_TLS_CRL", "PAXOS_TLS_REVOKED"),
        ("PAXOS_REVOCATION_LIST", "PAXOS_TLS_REVOKED"),
        ("OTHER_PAXOS_TLS_CERT", None),
        ("PAXOS_MACHINE", None),
        ("PAXOS_USER", None),
        ("PAXOS_PEER_ID", None),
        ("PAXOS_TOKEN", None),
        ("PAXOS_CONFIG", None),
        ("PAXOS_TASK_NODE", None),
        ("PAXOS_LOCK_TOKEN", None),
        ("PAXOS_PEERS_PORT", None),
        ("PAXOS_CLUSTER_SERVICE_HOST", None),
        ("PAXOS_DATA_DIR", None),  # the application passes ``data`` itself
        ("ARCHIVE", None),
    ],
)
def test_variable_is_matched_to_an_unset_setting(tmp_path, monkeypatch, variable, intended):
    monkeypatch.setenv(variable, URL)
    if intended and intended != "PAXOS_CLUSTER":
        with pytest.raises(paxos.ConfigurationInvalid, match=f"{variable} .*{intended}"):
            read_settings(data=tmp_path, url=URL)
        (tmp_path / "cluster.toml").touch()  # a member restarts anyway
    assert read_settings(data=tmp_path, url=URL).misspelled.get(variable) == intended


@pytest.mark.parametrize(
    ("variable", "intended"),
    [
        ("PAXOS_ELECTION_TIMEOUT", "PAXOS_ELECTION_TIMEOUT_S"),
        ("PAXOS_ELECTION_TIMEOUT_MS", "PAXOS_ELECTION_TIMEOUT_S"),
        ("PAXOS_TIMING_ELECTION_TIMEOUT_S", "PAXOS_ELECTION_TIMEOUT_S"),
        ("PAXOS_HEARTBEAT", "PAXOS_HEARTBEAT_INTERVAL_S"),
        ("PAXOS_MAX_CLIENTS", "PAXOS_CLIENTS_MAX"),
        ("PAXOS_HTTP_VALUE", "PAXOS_HTTP_VALUES"),
        ("PAXOS_HTTP_ADDRESS", "PAXOS_HTTP"),
        ("PAXOS_DEV_MODE", "PAXOS_DEV"),
        ("PAXOS_DEVICE", None),
        ("PAXOS_CLIENT_ID", None),
        ("PAXOS_SYNC_URL", None),
        ("PAXOS_TIMEOUT", None),
    ],
)
def test_misspelled_tuning_key_is_reported_but_allows_a_start(
    tmp_path, monkeypatch, variable, intended
):
    monkeypatch.setenv(variable, "2")
    assert read_settings(data=tmp_path, url=URL).misspelled.get(variable) == intended


def test_switch_that_turns_tls_off_does_not_prevent_a_start(tmp_path, monkeypatch):
    monkeypatch.setenv("PAXOS_TLS", "off")
    assert not read_settings(data=tmp_path, url=URL).misspelled


@pytest.mark.parametrize("value", ["", " ", ",,"])
@pytest.mark.parametrize("setting", sorted(SETTINGS.keys() - {"data", "url"}))
def test_empty_variable_is_refused_by_a_new_node(tmp_path, monkeypatch, setting, value):
    monkeypatch.setenv(variable_of(setting), value)
    with pytest.raises(
        paxos.ConfigurationInvalid, match=f"{variable_of(setting)} is set but empty"
    ):
        read_settings(data=tmp_path, url=URL)
    arguments = {setting: "0123456789abcdef" * 2 if setting == "secret" else ""}
    if setting in VARIABLE_KEYS:
        arguments = {"settings": {setting: SETTING_FIELDS[setting].default}}
    read_settings(data=tmp_path, url=URL, **arguments)  # an argument overrides the variable


def test_empty_flag_is_refused_by_a_new_node(tmp_path):
    result = run_command("serve", "--data", str(tmp_path / "a"), "--url", URL, "--peers", "")
    assert (result.exit_code, "--peers is set but empty" in result.output) == (2, True)
    assert not (tmp_path / "a").exists()


def test_variable_is_ignored_if_the_setting_has_a_value(tmp_path, monkeypatch):
    monkeypatch.setenv("PAXOS_PEER", "tcp://127.0.0.1:7002")
    assert not read_settings(data=tmp_path, url=URL, peers=()).misspelled
    monkeypatch.setenv("PAXOS_PEERS", URL)
    assert not read_settings(data=tmp_path, url=URL).misspelled


@pytest.mark.slow
@pytest.mark.parametrize("variable", ["PAXOS_PEER", "PAXOS_PEER_URLS", "PAXOS_PEER_LIST"])
def test_misspelled_peer_list_forms_no_cluster_but_allows_a_restart(
    tmp_path, monkeypatch, variable
):
    port = free_base_port(2)
    url = f"tcp://127.0.0.1:{port}"
    open_node = partial(paxos.blocking.open_node, data=tmp_path / "a", url=url)
    monkeypatch.setenv(variable, f"{url},tcp://127.0.0.1:{port + 1}")
    with pytest.raises(paxos.ConfigurationInvalid, match=f"{variable} .*PAXOS_PEERS"):
        open_node().close()
    assert not (tmp_path / "a").exists()
    with open_node(peers=()) as node:
        node.client.config.put("kept", 1)
    with capture_logs() as events, open_node() as node:
        assert node.client.config.get("kept").value == 1
    (event,) = (each for each in events if each.get("code") == "unknown_variable")
    assert (event["log_level"], event["variable"]) == ("error", variable)


@pytest.mark.parametrize("value", ["3", URL, "tcp://localhost:7001"])
def test_variable_that_names_no_other_node_does_not_prevent_a_start(tmp_path, monkeypatch, value):
    monkeypatch.setenv("PAXOS_PEER", value)
    assert read_settings(data=tmp_path, url=URL).placement.peers == (URL,)


@pytest.mark.parametrize(
    ("variable", "value"),
    [
        ("PAXOS_PEER", "b:7001,c:7001"),
        ("PAXOS_PEER_URL", "tcp://[::1]:7002"),
        ("PAXOS_NODES", f"{URL} tcp://b:7001"),
        ("PAXOS_CLUSTER_PEERS", "localhost:7001,localhost:7002"),
        ("PAXOS_INITIAL_CLUSTER", f"a={URL},b=tcp://b:7001"),
        ("MULTIPAXOS_PEERS", f'["{URL}", "tcp://b:7001"]'),
        ("PAXSO_PEERS", f"{URL},tcp://b:7001"),
    ],
)
def test_peer_list_is_recognized_under_a_guessed_name(tmp_path, monkeypatch, variable, value):
    monkeypatch.setenv(variable, value)
    with pytest.raises(paxos.ConfigurationInvalid, match=variable):
        read_settings(data=tmp_path, url=URL)


@pytest.mark.parametrize("variable", ["PAXOS_SERVERS", "PAXOS_OLD_PEERS", "PAXOS_PEERS_PORT"])
def test_addresses_of_another_service_do_not_prevent_a_start(tmp_path, monkeypatch, variable):
    monkeypatch.setenv(variable, "tcp://b:7001,tcp://c:7001")
    assert not read_settings(data=tmp_path, url=URL).misspelled


def test_new_node_refuses_a_misspelled_archive_that_may_have_its_data(tmp_path, monkeypatch):
    monkeypatch.setenv("PAXOS_ARCHIEVE", str(tmp_path / "archive"))
    with pytest.raises(paxos.ConfigurationInvalid, match=r"PAXOS_ARCHIEVE .*PAXOS_ARCHIVE"):
        read_settings(data=tmp_path / "a", url=URL)


def test_leftover_development_switch_does_not_allow_an_empty_archive(monkeypatch):
    monkeypatch.setenv("PAXOS_DEV", "1")
    monkeypatch.setenv("PAXOS_URL", "tcp://127.0.0.1:7001")
    with pytest.raises(paxos.ConfigurationInvalid, match="PAXOS_ARCHIVE is set but empty"):
        reject_empty({"PAXOS_ARCHIVE": ""})

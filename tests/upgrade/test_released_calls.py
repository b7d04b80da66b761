"""Every call and command line that a released wheel accepts is still accepted."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from dataclasses import replace
from pkgutil import resolve_name

import pytest
import trio

import paxos
from docs.public_names import PUBLIC, entries, is_ours, status_of, visible_names
from jepsen_like import history
from paxos import service
from statemachines.edge_config.machine import EdgeConfig
from tests.golden import release
from tests.golden.names import released_names
from tests.mutation.command import mutants_command
from tests.upgrade import public_api, surface

READ_THE_VARIABLE = {
    "serve": "--node 1",
    "recover": "new --from old --replicas 1",
    "cert found": "",
    "cert issue": "client ann out",
    "cert list": "",
    "cert renew": "",
    "cert revoke": "client ann",
}
"""Commands that read ``PAXOS_CONFIG`` themselves, with arguments. Their options do not list it."""


def each_release(releases):
    """Parametrize a test by release. Every CI run includes the latest one."""
    cases = [
        pytest.param(each, id=each.version, marks=[pytest.mark.gate] * (each is release.LATEST))
        for each in releases
    ]
    return pytest.mark.parametrize("recorded", cases)


def report_of(module, environment, names=()):
    """Run a module as a program and return the JSON that it prints."""
    command, given = [sys.executable, module.__file__], json.dumps(names).encode()
    return json.loads(subprocess.check_output(command, input=given, env=environment))


@pytest.fixture(scope="module")
def names():
    """Return every public name, also under its old paths, with its members and constructor."""
    listed = {each.path for each in entries() if each.status != "private" and not each.cls}
    found = listed | set(released_names())
    for path in sorted(found):
        if "." not in path.partition(":")[2] and is_ours(cls := resolve_name(path)):
            members = [each for each in visible_names(cls) if status_of(cls, each) in PUBLIC]
            if status_of(cls, "__init__") != "private":
                members += ["__init__", "__new__"]
            found.update(f"{path}.{each}" for each in members)
    return sorted(found)


@pytest.fixture(scope="module")
def api(names):
    """Return the public API of this tree."""
    return report_of(public_api, None, names)


def accepts(now, before):
    """Return whether every call that was valid for one signature is valid for the other."""
    return (
        now["by place"][: len(before["by place"])] == before["by place"]
        and set(now["all"]) >= set(before["all"])
        and set(now["required"]) <= set(before["required"])
    )


@pytest.mark.slow
@each_release(release.RELEASES)
def test_released_public_api_keeps_its_names_and_signatures(unpacked, recorded, names, api):
    before = report_of(public_api, release.environment(unpacked(recorded)), names)
    assert before["paxos:Client.submit"]
    assert (
        recorded is release.V0_2
        or {
            "paxos.edge.site:open_edge",
            "statemachines.typed:BlockingClient.submit",
            "blocking client.config.put",
            "trio client.config.get().changed",
            "asyncio client.queue().take",
            "paxos:RequestForbidden is a paxos:PaxosError",
        }
        <= before.keys()
    )
    # ``test_public_names.py`` checks that ``names`` exist, and also sees attributes of instances.
    assert sorted(before.keys() - api.keys() - set(names)) == []
    signatures = {name: had for name, had in before.items() if had is not None}
    assert [n for n, had in signatures.items() if not (api.get(n) and accepts(api[n], had))] == []


@pytest.mark.slow
@each_release(release.RELEASES)
def test_released_commands_keep_their_flags(unpacked, recorded):
    released = report_of(surface, release.environment(unpacked(recorded)))
    assert "paxos config put --if-value" in released
    handed_on = surface.words("jepsen_like mutants", mutants_command)
    by_hand = (f"PAXOS_CONFIG= paxos {each}" for each in READ_THE_VARIABLE)
    present = {*surface.commands(), *handed_on, *by_hand}
    assert sorted(set(released) - present) == []


@pytest.mark.slow
@pytest.mark.parametrize(("name", "arguments"), READ_THE_VARIABLE.items())
def test_command_reads_the_cluster_file_path_from_the_environment(tmp_path, name, arguments):
    environment = os.environ | {"PAXOS_CONFIG": str(tmp_path / "named.toml")}
    command = release.command(*name.split(), *arguments.split())
    done = subprocess.run(
        command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
    )
    assert "named.toml: cannot be read" in done.stderr


def test_history_can_be_read_with_a_custom_parser(tmp_path):
    def parse(line):
        if line.startswith("#"):
            return None
        kind, time = line.split()
        return history.Entry(0, kind, "read", None, None, int(time))

    path = tmp_path / "own.txt"
    path.write_text("# kind, time\ninvoke 1\n\nok 2\n")
    assert history.read_lines(path, parse, process_reused=False).lines == [2, 4]
    path.write_text("invoke 1\nok soon\n")
    with pytest.raises(history.HistoryError, match=r"own\.txt:2: "):
        history.read_lines(path, parse, process_reused=False)


def test_service_api_supports_leader_transfer_reconfiguration_and_snapshots():
    async def administer():
        async with paxos.open_local({"config": EdgeConfig}) as client:
            await client.config.put("site-7/model", "people-v5")
            urls = client.endpoints
            following = [s for s in (await client.status()).values() if s["role"] != "leader"]
            heir = following[0]["node"]
            await service.transfer_leader(urls, heir)
            await client.barrier()
            assert (await paxos.node_status(urls[heir - 1]))["role"] == "leader"

            now = (await client.governing()).configuration
            await service.reconfigure(urls, replace(now, version=now.version + 1))
            assert (await client.governing()).configuration.version == now.version + 1

            pieces = []
            name = await service.take_snapshot(urls[heir - 1])
            await service.fetch_snapshot(urls[heir - 1], name, pieces.append)
            assert b"people-v5" in b"".join(pieces)

    trio.run(administer)

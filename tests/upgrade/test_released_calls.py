"""The supported calls and the command lines of the previous release are still accepted."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import tomllib

import pytest

from docs.public_names import entries
from tests.golden import release
from tests.mutation.command import mutants_command
from tests.upgrade import public_api, surface

READ_THE_VARIABLE = {
    "serve": "--node 1",
    "recover": "new --from old --replicas 1",
    "cert init": "",
    "cert issue": "client ann out",
    "cert list": "",
    "cert renew": "",
    "cert revoke": "client ann",
}
"""Commands that read ``PAXOS_CONFIG`` themselves, with arguments. Their options do not list it."""


CONSTRUCTORS = ("__init__", "__new__")

# Old names that the previous release still accepted, and that ``CHANGELOG.md`` lists as removed.
REMOVED_FLAGS = {"paxos edge --pass-on"}
REMOVED_METHODS = (".schemas.misfits", ".schemas.try_out")
REMOVED_ARGUMENTS = {"open_edge": {"tell"}, "barrier": {"timeout"}}
NOW_REQUIRED = {"barrier": {"name", "count"}}  # without them, it was ``read_barrier``


def report_of(module, environment, names=()):
    """Run a module as a program and return the JSON that it prints."""
    command, given = [sys.executable, module.__file__], json.dumps(names).encode()
    return json.loads(subprocess.check_output(command, input=given, env=environment))


@pytest.fixture(scope="module")
def names():
    """Return the names that the previous release supports, such as ``paxos:Node.client``."""
    tables = tomllib.loads((release.LATEST.source / "docs/public-names.toml").read_text("utf-8"))
    found = []
    for module, table in tables.items():
        for name in " ".join(table.get("supported", {}).values()).split():
            members = table.get(name, {})
            found.append(f"{module}:{name}")
            found += [f"{module}:{name}.{each}" for each in members.get("supported", "").split()]
            if not any("__init__" in listed.split() for listed in members.values()):
                found += [f"{module}:{name}.{each}" for each in CONSTRUCTORS]
    return found


def accepts(path, now, before):
    """Return whether every call that was valid for one signature is valid for the other."""
    name = re.split("[.:]", path)[-1]
    return (
        now["by place"][: len(before["by place"])] == before["by place"]
        and set(now["all"]) >= set(before["all"]) - REMOVED_ARGUMENTS.get(name, set())
        and set(now["required"]) <= set(before["required"]) | NOW_REQUIRED.get(name, set())
    )


@pytest.mark.slow
@pytest.mark.gate
def test_supported_names_of_the_previous_release_are_still_supported(names):
    assert {"paxos:open_node", "paxos:Node.client"} <= set(names)
    supported = {each.path for each in entries() if each.status == "supported"}
    lost = [name for name in names if name not in supported and not name.endswith(CONSTRUCTORS)]
    assert lost == []  # ``test_public_names.py`` checks that the listed names exist


@pytest.mark.slow
@pytest.mark.gate
def test_supported_names_of_the_previous_release_accept_the_same_calls(unpacked, names):
    before = report_of(public_api, release.environment(unpacked(release.LATEST)), names)
    api = report_of(public_api, None, names)
    assert before["paxos:Client.submit"]
    assert {
        "paxos.typed:BlockingClient.submit",
        "paxos.typed:Machine.__init__",
        "blocking client.config.put",
        "trio client.config.get().changed",
        "asyncio client.queue().take",
        "paxos:RequestForbidden is a paxos:PaxosError",
    } <= before.keys()
    assert {
        name for name in before.keys() - api.keys() if not name.endswith(REMOVED_METHODS)
    } == set()
    signatures = {name: had for name, had in before.items() if had is not None and name in api}
    assert [n for n, had in signatures.items() if not (api[n] and accepts(n, api[n], had))] == []


@pytest.mark.slow
@pytest.mark.gate
def test_commands_of_the_previous_release_keep_their_flags(unpacked):
    released = report_of(surface, release.environment(unpacked(release.LATEST)))
    assert "paxos config put --if-value" in released
    handed_on = surface.words("jepsen_like mutants", mutants_command)
    by_hand = (f"PAXOS_CONFIG= paxos {each}" for each in READ_THE_VARIABLE)
    present = {*surface.commands(), *handed_on, *by_hand}
    assert set(released) - present == REMOVED_FLAGS


@pytest.mark.slow
@pytest.mark.parametrize(("name", "arguments"), READ_THE_VARIABLE.items())
def test_command_reads_the_cluster_file_path_from_the_environment(tmp_path, name, arguments):
    environment = os.environ | {"PAXOS_CONFIG": str(tmp_path / "named.toml")}
    command = release.command(*name.split(), *arguments.split())
    done = subprocess.run(
        command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
    )
    assert "named.toml: cannot be read" in done.stderr

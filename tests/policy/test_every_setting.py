"""A protected cluster is restarted with each setting missing, empty or misspelled.

The settings come from the code, so a new one joins by itself, and fails until ``Site`` uses it.
"""

from __future__ import annotations

import inspect
import os
import re
from contextlib import asynccontextmanager
from dataclasses import fields, replace
from pathlib import Path
from unittest import mock

import pytest
import trio

import paxos
from paxos import cluster as cluster_file
from paxos.cli.cluster.serve import serve
from paxos.cluster.model import SETTING_FIELDS
from paxos.cluster.tuning import VARIABLE_KEYS
from paxos.core.settings import variable_of
from paxos.formation.settings import read_settings
from paxos.formation.variables import SETTINGS
from paxos.net.peer_identity import WILDCARD_ID, Role
from paxos.peer_node import run_from_peers
from paxos.runtime.options import NodeOptions
from paxos.security.authority import Authority
from paxos.security.options import TlsOptions
from paxos.security.settings import KEY_DESCRIPTIONS
from paxos.service import StartOptions
from paxos.testing.processes import free_base_port
from tests.policy.protection import archive_of, refusal, replicated, urgent
from tests.waiting import until

ROOT = Path(__file__).parents[2]
NAMES = "abc"
FILE_KEYS = [each.name for each in fields(NodeOptions)] + ["[tls]", *KEY_DESCRIPTIONS]

NOT_SETTINGS = {
    # They say which node to run. Without them, it does not start.
    *("node", "config_file"),
    # State machines are in the roster, and a node without one of them refuses to start.
    *("machines", "builtins"),
    # Dependencies and the behavior of the process.
    *("storage", "transport_for", "rng", "wall_clock_us", "exit_on_failure", "shared"),
    "is_embedded",
    *("log_format", "log_level"),
}
OTHER_VARIABLES = re.compile(
    r"PAXOS_(SECRET_FILE|PLAINTEXT|SITE_CREDENTIAL|CONFIG|TOKEN|LOCK_TOKEN|TASK_\w+|EXPORT_FIELDS|TLS_|PEER)"
)
"""Those of clients and workers, and prefixes."""


def test_list_has_every_argument_flag_and_variable():
    functions = (paxos.open_node, paxos.blocking.open_node, read_settings)
    for names in (
        *({*inspect.signature(f).parameters, *TlsOptions.__optional_keys__} for f in functions),
        {"secret", *(each.name for each in serve.params)},  # `ps` would show it as a flag
    ):
        assert "settings" in names  # it carries the tuning keys
        assert names - NOT_SETTINGS - {"tls", "settings"} | set(VARIABLE_KEYS) == set(SETTINGS)
    assert SETTING_FIELDS.keys() - SETTINGS.keys() == {"sessions_max", "session_requests_max"}
    sources = "".join(path.read_text() for path in (ROOT / "paxos").rglob("*.py"))
    variables = set(re.findall(r'"(PAXOS_[A-Z_]+)"', sources))
    unknown = {each for each in variables if not OTHER_VARIABLES.fullmatch(each)}
    assert unknown <= set(map(variable_of, SETTINGS))


def test_manual_says_what_each_loss_does():
    page = (ROOT / "docs/reference/settings.md").read_text()
    section = page.partition("\n## What a lost setting does\n")[2].partition("\n## ")[0]
    names = SETTINGS.keys() - VARIABLE_KEYS  # the tuning keys share one row
    assert [name for name in names if f"`{name}`" not in section] == []


class Site:
    """Three nodes with every protection."""

    def __init__(self, root: Path) -> None:
        self.live, self.files = root / "live", {}
        self.port, self.cluster = free_base_port(2 * len(NAMES)), None
        self.urls = {name: f"tcp://127.0.0.1:{self.port + i}" for i, name in enumerate(NAMES)}
        self.authority = Authority(root, WILDCARD_ID)
        self.authority.create([WILDCARD_ID])
        self.authority.issue(Role.CLIENT, "eve")
        self.authority.revoke(Role.CLIENT, "eve")
        self.bundle = self.authority.path(Role.NODE, WILDCARD_ID)

    def values(self, name: str) -> dict[str, str | None]:
        return {
            "data": str(self.live / name),
            "url": self.urls[name],
            "peers": ",".join(self.urls.values()),
            "listen": self.urls[name],
            "cluster": self.cluster,
            "http": f"127.0.0.1:{self.http_port(name)}",
            "archive": f"{self.live / 'archive'}?retention=30d",
            "restore": "latest" if self.cluster else None,
            "secret": "",  # the certificate overrides it; see tests/security/test_secret.py
            "tls_cert": str(self.bundle),
            "tls_key": str(self.bundle),
            "tls_ca": str(self.authority.certificate),
            "tls_names": "*.example.com=client",
            "tls_revoked": str(self.authority.revoked),
            "dev": "0",
            **{key: str(SETTING_FIELDS[key].default) for key in VARIABLE_KEYS},
            "origins": "https://console.example",
            "forwarded_by": "127.0.0.1",
            "connect_proxy": "",  # the nodes would need one that runs
            "http_values": "hide",
        }

    def http_port(self, name: str) -> int:
        return self.port + len(NAMES) + NAMES.index(name)

    def variables(self, name: str) -> dict[str, str]:
        return {variable_of(key): value for key, value in self.values(name).items() if value}

    @asynccontextmanager
    async def running(self, faulty="", fault=None):
        """Yield the nodes that start. ``fault`` edits the variables, and returns arguments."""
        nodes, outcomes = {}, []
        for path, text in self.files.items():
            path.write_text(text)

        async def run(name, task_status):
            variables = self.variables(name)
            arguments = (name in faulty and fault(variables, self.live / name)) or {}
            try:
                with mock.patch.dict(os.environ, variables):
                    settings = read_settings(**arguments)
                task_status.started()
                task_status = None
                async with run_from_peers(settings, StartOptions()) as running:
                    outcomes.append(name)
                    nodes[name] = running.node
                    await trio.sleep_forever()
            except paxos.ConfigurationInvalid:
                if name not in faulty or name in nodes:
                    raise
                outcomes.append(name)
                if task_status:
                    task_status.started()

        async with trio.open_nursery() as nursery:
            for name in NAMES:
                await nursery.start(run, name)
            await until(lambda: len(outcomes) == len(NAMES))
            yield nodes
            nursery.cancel_scope.cancel()

    async def create(self) -> None:
        async with self.running() as nodes:
            await until(lambda: all(each.status()["policy"]["revoked"] for each in nodes.values()))
            await replicated(list(nodes.values()))
            await until(lambda: not list(self.live.glob("*/joining")))
            await self.check(nodes)
            self.cluster = nodes["a"].status()["cluster_id"]
        for name in NAMES:
            # The timing stays the default. The nodes share one event loop, which faster heartbeats
            # saturate on a busy machine, until TLS handshakes time out.
            file = cluster_file.load(self.live / name / "cluster.toml")
            file = replace(file, serving=replace(file.serving, http_values="hide"))
            self.files[file.path] = cluster_file.dump(file)
        async with self.running() as nodes:
            await self.check(nodes)
            assert not any(map(urgent, nodes.values()))

    async def try_fault(self, fault, setting: str) -> None:
        for faulty in ("a", NAMES):
            async with self.running(faulty, fault) as nodes:
                await self.check(nodes)
                for node in nodes.values():
                    if lost := self.lost_guards(node):
                        assert all(each in " ".join(urgent(node)) for each in lost), setting

    async def check(self, nodes) -> None:
        """Assert the protection that no setting may weaken, even if the check fails."""
        eve = self.authority.path(Role.CLIENT, "eve")
        for name, node in nodes.items():
            if node.url.startswith("tls://"):
                assert "revoked" in await refusal(self.urls[name], tls_cert=eve)
                assert await refusal(self.urls[name])
            else:
                assert "tls_cert" in " ".join(urgent(node))
            assert archive_of(node) == (str(self.live / "archive"), 30)
        secure = [node for node in nodes.values() if node.url.startswith("tls://")]
        if len(secure) == len(NAMES):  # otherwise the check fails, because a voter is missing
            urls = [node.url for node in secure]
            async with paxos.open_client(urls, tls_cert=self.bundle, timeout=60) as client:
                slot = (await client.config.put("key", "value")).slot
            await until(lambda: sum(node.extensions.archiver.expedite(slot) for node in secure))

    def lost_guards(self, node) -> list[str]:
        """Return the protection that only this node's own settings give it, and that is gone."""
        file = node.extensions.supervisor.file
        settings = node.extensions.supervisor._settings
        is_kept = {
            "cluster": settings.placement.cluster,
            "peers": len(settings.placement.peers) == len(NAMES),
            "tls_revoked": file.tls and file.tls.revoked,
        }
        return [guard for guard, value in is_kept.items() if not value]


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    made = Site(tmp_path_factory.mktemp("site"))
    trio.run(made.create)
    return made


@pytest.mark.slow
@pytest.mark.parametrize("mistake", ["missing", "empty", "misspelled", "empty argument"])
@pytest.mark.parametrize("setting", SETTINGS)
async def test_restart_with_a_bad_setting_keeps_protection_or_says_so(site, setting, mistake):
    variable = variable_of(setting)
    assert site.values("a").get(setting) is not None, "give the new setting a value in Site.values"

    def fault(variables, _directory):
        match mistake:
            case "missing":
                variables.pop(variable, None)
            case "empty":
                variables[variable] = ""
            case "misspelled":
                variables[variable[:-1]] = variables.pop(variable, "x")
            case "empty argument" if setting in VARIABLE_KEYS:
                return {"settings": {setting: ""}}
            case "empty argument":
                return {setting: ""}

    await site.try_fault(fault, setting)


@pytest.mark.slow
@pytest.mark.parametrize("key", FILE_KEYS)
async def test_restart_with_a_bad_key_in_the_file_keeps_protection_or_says_so(site, key):
    is_table = key == "[tls]"
    line = re.compile(r"^\[tls[].][^[]*" if is_table else rf"^(# )?{key} = (.*)$", re.MULTILINE)

    found = line.search(next(iter(site.files.values())))
    is_set = found and not found[0].startswith("#")

    def edit(replacement):
        def fault(variables, directory):
            # Otherwise the variables would replace the table.
            for variable in [each for each in variables if each.startswith("PAXOS_TLS_")]:
                del variables[variable]
            if key in VARIABLE_KEYS:
                variables.pop(variable_of(key), None)
            path = directory / "cluster.toml"
            path.write_text(line.sub(replacement, path.read_text()))

        return fault

    for replacement in ("",) if is_table else ("", f'{key} = ""', rf"{key[:-1]} = \2"):
        if is_set or (found and replacement):
            await site.try_fault(edit(replacement), key)

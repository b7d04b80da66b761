"""Scenarios: plain data that describes a cluster, its clients and a sequence of steps.

A scenario fully determines a run: two runs of the same scenario are identical, byte for byte.
Scenarios can therefore be generated, shrunk, printed, saved and replayed.
"""

from __future__ import annotations

import base64
import binascii
import json
import zlib
from collections.abc import Mapping
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Any, Literal, get_args

from paxos.codec.newer_format import UPGRADE_ADVICE
from paxos.core.errors import PaxosError
from paxos.input.json_document import parse_json
from paxos.input.text import InputInvalid, read_text

LEADER = 0
"""A node number that means the current leader, or the first node if there is no leader."""

NODES_MAX = 7
CLIENTS_MAX = 9
WAIT_MS_MAX = 60_000
REUSE_SEED_MAX = 0xFFFF
TOKEN_PREFIX = "p1-"  # noqa: S105 - not a secret
"""The prefix of a replay token. The digit is the format version."""
TOKEN_BYTES_MAX = 1 << 20

Patience = Literal["waits", "goes on", "gives up"]
"""What a client does after sending a request.

"waits" blocks until the response arrives. "goes on" lets the next step start immediately. "gives
up" does the same, and the request times out after 0.2 s.
"""

LevelName = Literal["linearizable", "session", "local"]
Shape = Literal["isolate", "mute", "deaf", "halves", "bridge", "ring"]
"""The shape of a network partition, relative to one node.

- "isolate": the node is cut off in both directions.
- "mute": messages from the node do not arrive.
- "deaf": messages to the node do not arrive.
- "halves": the nodes up to and including it are cut off from the higher-numbered nodes.
- "bridge": the node is the only connection between the lower- and higher-numbered nodes.
- "ring": each node reaches only its two neighbors.
"""
Mode = Literal["drop", "hold", "break"]
"""How a cut link behaves: it drops messages, holds them until healed, or closes connections."""
Weather = Literal["loss", "duplication", "delay", "reordering"]
"""A network fault that affects a fraction of all messages throughout the scenario."""
NETWORK_FAULTS: tuple[Weather, ...] = get_args(Weather)


class BadScenario(PaxosError):
    """A saved scenario is invalid. The message describes the problem."""


@dataclass(frozen=True, slots=True)
class Ask:
    """A client submits a command.

    Unless ``reuse_seed`` is 0, the run replaces some of the command's values with those of earlier
    requests; see ``jepsen_like.harness.value_reuse``. The same holds for a query or watch.
    """

    client: int
    command: bytes
    patience: Patience = "waits"
    reuse_seed: int = 0


@dataclass(frozen=True, slots=True)
class Read:
    """A client sends a query."""

    client: int
    query: bytes
    level: LevelName = "linearizable"
    patience: Patience = "waits"
    reuse_seed: int = 0


@dataclass(frozen=True, slots=True)
class Watch:
    """A client starts a watch, which stays pending until an event arrives.

    The client can send other requests in the meantime.
    """

    client: int
    query: bytes
    reuse_seed: int = 0


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A node's state machine is replaced with a new one, restored from its snapshot."""

    node: int


@dataclass(frozen=True, slots=True)
class Restart:
    """A node is killed, if it is running, and then started."""

    node: int


@dataclass(frozen=True, slots=True)
class Kill:
    """A node is killed and stays down."""

    node: int


@dataclass(frozen=True, slots=True)
class PowerCut:
    """All nodes lose power at once, lose the writes that were not yet fsynced, and restart."""


@dataclass(frozen=True, slots=True)
class Cut:
    """The network is partitioned until the next ``Mend`` step."""

    node: int
    shape: Shape = "isolate"
    mode: Mode = "drop"


@dataclass(frozen=True, slots=True)
class Mend:
    """All network partitions are healed."""


@dataclass(frozen=True, slots=True)
class Pause:
    """A node is suspended, as if by SIGSTOP."""

    node: int


@dataclass(frozen=True, slots=True)
class Resume:
    """A paused node resumes."""

    node: int


@dataclass(frozen=True, slots=True)
class ClockJump:
    """A node's wall clock jumps by ``seconds``."""

    node: int
    seconds: int


@dataclass(frozen=True, slots=True)
class Wait:
    """Virtual time advances by ``milliseconds``."""

    milliseconds: int


@dataclass(frozen=True, slots=True)
class NextTimer:
    """The state machine's time jumps forward to its next timer."""


@dataclass(frozen=True, slots=True)
class Upgrade:
    """A node restarts with the new code.

    If a scenario has such a step, all nodes start with the old code. Nodes that still run it after
    the last step are then upgraded one by one.
    """

    node: int


Step = (
    Ask
    | Read
    | Watch
    | Snapshot
    | Restart
    | Kill
    | PowerCut
    | Cut
    | Mend
    | Pause
    | Resume
    | ClockJump
    | Wait
    | NextTimer
    | Upgrade
)

STEP_TYPES: Mapping[str, type[Step]] = {
    "ask": Ask,
    "read": Read,
    "watch": Watch,
    "snapshot": Snapshot,
    "restart": Restart,
    "kill": Kill,
    "power cut": PowerCut,
    "cut": Cut,
    "mend": Mend,
    "pause": Pause,
    "resume": Resume,
    "clock jump": ClockJump,
    "wait": Wait,
    "next timer": NextTimer,
    "upgrade": Upgrade,
}
_STEP_NAMES = {kind: name for name, kind in STEP_TYPES.items()}
_FIELD_CHOICES: Mapping[str, tuple[str, ...]] = {
    "patience": get_args(Patience),
    "level": get_args(LevelName),
    "shape": get_args(Shape),
    "mode": get_args(Mode),
}


def step_name(step: Step) -> str:
    """Return the name of a step's type, as used in saved scenarios."""
    return _STEP_NAMES[type(step)]


@dataclass(frozen=True, slots=True)
class Scenario:
    """One test case.

    Attributes:
        nodes: The number of voters, which are numbered from 1.
        clients: The number of clients, which are numbered from 1.
        steps: The steps, in order.
        weather: The network faults that are active throughout the scenario.
        seed: Determines latencies, timeouts, and which messages ``weather`` affects.
    """

    nodes: int
    clients: int
    steps: tuple[Step, ...]
    weather: tuple[Weather, ...] = ()
    seed: int = 0

    @property
    def upgrades(self) -> bool:
        """Whether the nodes start with the old code."""
        return any(isinstance(step, Upgrade) for step in self.steps)

    @property
    def reuses_values(self) -> bool:
        """Whether any request takes values from earlier ones."""
        return any(isinstance(step, Ask | Read | Watch) and step.reuse_seed for step in self.steps)

    @property
    def size(self) -> tuple[int, int, int, int, int]:
        """The sort key that shrinking minimizes, most significant component first."""
        length = sum(len(str(step)) for step in self.steps)
        return (len(self.steps), self.nodes, self.clients, len(self.weather), length)

    def document(self) -> dict[str, Any]:
        """Return the scenario as a JSON-compatible dict. Bytes are decoded as Latin-1."""
        return {
            "format": 1,
            "nodes": self.nodes,
            "clients": self.clients,
            "weather": list(self.weather),
            "seed": self.seed,
            "steps": [_encode_step(step) for step in self.steps],
        }

    def token(self) -> str:
        """Return the scenario as a compact replay token that needs no shell quoting."""
        packed = [self.nodes, self.clients, self.weather, self.seed, *map(_encode_step, self.steps)]
        text = json.dumps(packed, separators=(",", ":"))
        data = zlib.compress(text.encode(), 9, -zlib.MAX_WBITS)
        return TOKEN_PREFIX + base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def _encode_step(step: Step) -> list[Any]:
    values = [getattr(step, field.name) for field in fields(step)]
    if isinstance(step, Ask | Read | Watch) and not step.reuse_seed:
        values.pop()
    json_values = [
        value.decode("latin-1") if isinstance(value, bytes) else value for value in values
    ]
    return [step_name(step), *json_values]


# --- reading -------------------------------------------------------------------------------------


def read_scenario(text: str) -> Scenario:
    """Parse a replay token or a scenario in JSON, or read one from the file at path ``text``.

    Raises:
        BadScenario: ``text`` is none of these.
    """
    text = text.strip()
    if text.startswith(TOKEN_PREFIX):
        return _from_token(text)
    if text.startswith("{"):
        return _from_document(_parse(text))
    try:
        content = read_text(Path(text)).strip()
    except (OSError, InputInvalid) as error:
        raise BadScenario(
            f"neither a token ({TOKEN_PREFIX}...) nor a file: {text!r}: {error}"
        ) from error
    if not content.startswith((TOKEN_PREFIX, "{")):
        raise BadScenario(
            f"the file {text!r} contains neither a token ({TOKEN_PREFIX}...) nor a scenario"
        )
    return read_scenario(content)


def _from_token(token: str) -> Scenario:
    body = token.removeprefix(TOKEN_PREFIX)
    try:
        data = base64.b64decode(body + "=" * (-len(body) % 4), altchars=b"-_", validate=True)
        json_bytes = zlib.decompressobj(-zlib.MAX_WBITS).decompress(data, TOKEN_BYTES_MAX)
        packed = json.loads(json_bytes)
    except (binascii.Error, zlib.error, ValueError, RecursionError) as error:
        raise BadScenario(f"the token is truncated or mistyped: {error}") from error
    if not isinstance(packed, list) or len(packed) < 4:
        raise BadScenario("the token is truncated")
    nodes, clients, network_faults, seed, *steps = packed
    return _validate_scenario(nodes, clients, network_faults, seed, steps)


def _parse(text: str) -> Any:
    try:
        return parse_json(text)
    except InputInvalid as error:
        raise BadScenario(f"invalid scenario: {error}") from error


def _from_document(document: Any) -> Scenario:
    known = {"format", "nodes", "clients", "weather", "seed", "steps"}
    number = document.get("format") if isinstance(document, dict) else None
    if type(number) is int and number > 1:
        raise BadScenario(f"the scenario has format {number}, not format 1: {UPGRADE_ADVICE}")
    if not isinstance(document, dict) or set(document) != known or document["format"] != 1:
        raise BadScenario(f"a scenario must have exactly the fields {sorted(known)}, and format 1")
    return _validate_scenario(
        document["nodes"],
        document["clients"],
        document["weather"],
        document["seed"],
        document["steps"],
    )


def _validate_scenario(
    nodes: Any, clients: Any, network_faults: Any, seed: Any, steps: Any
) -> Scenario:
    _require_number("nodes", nodes, 1, NODES_MAX)
    _require_number("clients", clients, 1, CLIENTS_MAX)
    _require_number("seed", seed, 0, 2**63)
    if not isinstance(network_faults, list) or any(f not in NETWORK_FAULTS for f in network_faults):
        raise BadScenario(
            f"weather must be a list of {', '.join(NETWORK_FAULTS)}, not {network_faults!r}"
        )
    if not isinstance(steps, list):
        raise BadScenario(f"steps must be a list, not {steps!r}")
    read = tuple(_read_step(step, nodes, clients) for step in steps)
    return Scenario(nodes, clients, read, tuple(network_faults), seed)


def _read_step(packed: Any, nodes: int, clients: int) -> Step:
    if not isinstance(packed, list) or not packed or packed[0] not in STEP_TYPES:
        raise BadScenario(f"unknown step: {packed!r}")
    kind = STEP_TYPES[packed[0]]
    names = [field.name for field in fields(kind)]
    if len(packed) <= len(names) and "reuse_seed" in names:
        names.remove("reuse_seed")  # it is omitted if it is 0
    if len(packed) != len(names) + 1:
        raise BadScenario(f"{packed[0]!r} takes {', '.join(names) or 'no fields'}, not {packed!r}")
    values: dict[str, Any] = {}
    for name, value in zip(names, packed[1:], strict=True):
        values[name] = _read_field(name, value, nodes, clients)
    return kind(**values)


def _read_field(name: str, value: Any, nodes: int, clients: int) -> Any:
    if name in ("command", "query"):
        try:
            return value.encode("latin-1")
        except (AttributeError, UnicodeEncodeError) as error:
            raise BadScenario(f"{name} must be a Latin-1 string, not {value!r}") from error
    if name in _FIELD_CHOICES:
        if value not in _FIELD_CHOICES[name]:
            raise BadScenario(
                f"{name} must be one of {', '.join(_FIELD_CHOICES[name])}, not {value!r}"
            )
        return value
    bounds = {
        "client": (1, clients),
        "node": (LEADER, nodes),
        "milliseconds": (0, WAIT_MS_MAX),
        "reuse_seed": (0, REUSE_SEED_MAX),
        "seconds": (-(10**9), 10**9),
    }
    _require_number(name, value, *bounds[name])
    return value


def _require_number(name: str, value: Any, low: int, high: int) -> None:
    if type(value) is not int or not low <= value <= high:
        raise BadScenario(f"{name} must be an integer from {low} to {high}, not {value!r}")

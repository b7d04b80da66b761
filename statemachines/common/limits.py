"""The encoding of a built-in state machine's limits in the log; see ``HasLimits``.

Every limit is written, so a log replays the same after a release changes a default.
"""

from __future__ import annotations

import json
from dataclasses import asdict
from typing import Any

from paxos.core.errors import MachineIncompatible


def encode_limits(limits: Any) -> bytes:
    """Encode a dataclass of limits."""
    return json.dumps(asdict(limits), sort_keys=True, separators=(",", ":")).encode()


def decode_limits[L](cls: type[L], data: bytes) -> L:
    """Decode the output of ``encode_limits``.

    Raises:
        MachineIncompatible: They are the limits of another class, or of a later release.
    """
    try:
        return cls(**json.loads(data))
    except (TypeError, ValueError) as error:
        raise MachineIncompatible(
            f"its limits are not valid {cls.__name__} ({error}). Run the same state machine class"
            " and multipaxos release as the other members"
        ) from error

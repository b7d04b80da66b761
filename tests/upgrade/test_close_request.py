"""In a mixed cluster, every release treats the request that closes a session like this tree."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from paxos.core.config import FEATURE_MIN
from paxos.core.ids import CLOSE_REQUEST
from tests.golden import release

PROGRAM = f"""
from paxos import codec
from paxos.core.messages import OpenSession, Submit
from tests.golden.any_release import Executor, Value

executor = Executor({{}}, codec.unpack_batch, 10, 100)
log = [OpenSession(7), Submit(1, 1, 0, "m", (b"",)), Submit(1, {CLOSE_REQUEST}, 1, "", (b"",))]
for slot, each in enumerate(log, 1):
    batch = codec.wrap_submission(codec.encode_submission(each))
    applied = executor.apply(slot, Value(slot, batch), {FEATURE_MIN})
print([(r.request, int(r.status), r.data) for r in applied.results[1]])
print(b"".join(executor._sessions.chunks()).hex())
"""


@pytest.mark.slow
@pytest.mark.parametrize("recorded", release.SINCE_1_0, ids=lambda each: each.version)
def test_close_request_has_the_same_result_and_effect_in_an_earlier_release(unpacked, recorded):
    root = Path(__file__).parents[2]
    old, new = (
        subprocess.check_output(
            [sys.executable, "-c", PROGRAM],
            env=release.environment(first) | {"PYTHONPATH": f"{first}:{root}"},
        )
        for first in (unpacked(recorded), root)
    )
    assert old == new

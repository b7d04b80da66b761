"""``python -m jepsen_like life`` rejects bad input before it starts a process."""

import pytest
from click.testing import CliRunner

from jepsen_like.cli.life import life_command
from jepsen_like.life.events import EVENTS


@pytest.mark.parametrize(
    ("arguments", "variables", "text"),
    [
        ("", {}, "name some events"),
        ("--part 1/2 --time 1m", {}, "either --part or --time"),
        ("--part 3/2", {}, "'3/2' is not a part"),
        ("restor", {}, "no event 'restor'"),
        ("grow shrink shrink", {}, "needs an earlier grow"),
        ("grow grow grow", {}, "must shrink"),
        ("upgrade upgrade", {}, "only one upgrade"),
        ("upgrade", {}, "--release"),
        ("upgrade --release /dev/null", {}, "not a wheel"),
        ("purge", {"PAXOS_CLUSTER": "1"}, "unset PAXOS_CLUSTER"),
    ],
)
def test_bad_input_is_rejected_with_its_fix(tmp_path, arguments, variables, text):
    out = tmp_path / "out"
    result = CliRunner().invoke(life_command, [*arguments.split(), f"--out={out}"], env=variables)
    assert result.exit_code != 0
    assert text in result.output
    assert not out.exists()


def test_list_describes_each_event_on_one_line():
    lines = CliRunner().invoke(life_command, ["--list"]).output.splitlines()
    assert [line.split()[0] for line in lines] == list(EVENTS)

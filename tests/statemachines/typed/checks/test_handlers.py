"""The scan warns about a handler that would let one replica go on after Ctrl-C."""

import runpy
import textwrap
import warnings

import pytest

import paxos
from paxos import typed

PROGRAM = """
import contextlib
from dataclasses import dataclass
from paxos import CommandFailed, typed

ERRORS = (ValueError, SystemExit)

def parse(text):
{body}

@dataclass
class Total(typed.State):
    value: int = 0

@dataclass(frozen=True)
class Set(typed.Command[Total, int]):
    text: str

    def apply(self, total, at):
        total.value = parse(self.text) or 0  {comment}
        return total.value

@dataclass(frozen=True)
class Parse(typed.Query[Total, int]):
    def answer(self, total):
        return parse("1")
"""

TRY = "try: return int(text)\n"
BARE = TRY + "except: pass"


@pytest.fixture
def load(tmp_path):
    def load(body, comment=""):
        path = tmp_path / "totals.py"
        path.write_text(PROGRAM.format(body=textwrap.indent(body, "    "), comment=comment))
        with warnings.catch_warnings(action="ignore", category=SyntaxWarning):
            return runpy.run_path(str(path), run_name="totals")

    return load


@pytest.fixture
def warnings_of(caplog):
    def warnings_of(program, request="Set", **options):
        for _ in range(2):
            typed.Machine(program["Total"], program[request], **options)
        return caplog.messages

    return warnings_of


@pytest.mark.parametrize(
    ("body", "text"),
    [
        (BARE, "line 10, in parse: except: "),
        (TRY + "except BaseException as error: return 0", "except BaseException:"),
        (TRY + "except (ValueError, KeyboardInterrupt): pass", "KeyboardInterrupt):"),
        (TRY + "except ERRORS: pass", "except ERRORS:"),
        (TRY + "except MemoryError: raise CommandFailed('too large')", "except MemoryError:"),
        (TRY + "except KeyboardInterrupt: raise\nexcept: pass", "line 11"),
        (TRY + "except:\n  if text: raise", "except:"),
        (TRY + "except:\n  if text: return 0\n  raise", "except:"),
        (TRY + "finally: return 0", "return in finally:"),
        ("with contextlib.suppress(BaseException): return int(text)", "suppress(BaseException)"),
    ],
)
def test_handler_that_swallows_an_interrupt_gets_one_warning(warnings_of, load, body, text):
    (warning,) = warnings_of(load(body))
    assert text in warning
    assert "except ValueError" in warning


@pytest.mark.parametrize(
    "body",
    [
        TRY + "except ValueError: pass",
        TRY + "except Exception: pass",
        TRY + "except: raise",
        TRY + "except: raise CommandFailed('not a number')",
        TRY + "except:\n  if text: raise\n  else: raise CommandFailed('empty')",
        TRY + "except MemoryError as error: raise error",
        TRY + "except (KeyboardInterrupt, SystemExit): raise\nexcept: pass",
        TRY + "finally: text = ''",
        BARE + "  # paxos: deterministic",
        "with contextlib.suppress(ValueError): return int(text)",
    ],
)
def test_other_handler_gets_no_warning(warnings_of, load, body):
    assert warnings_of(load(body)) == []


def test_handler_behind_an_exempt_line_gets_no_warning(warnings_of, load):
    assert warnings_of(load(BARE, "# paxos: deterministic")) == []


def test_handler_of_a_query_or_an_unchecked_machine_gets_no_warning(warnings_of, load):
    program = load(BARE)
    assert warnings_of(program, "Parse") == warnings_of(program, check_determinism=False) == []


@pytest.mark.filterwarnings("error")
def test_new_cluster_starts_with_warnings_as_errors(load):
    program = load(BARE)
    machines = {"total": lambda: typed.Machine(program["Total"], program["Set"])}
    with paxos.blocking.open_local(machines, replicas=1) as client:
        assert typed.BlockingClient(client, "total").submit(program["Set"]("7")) == 7

"""Loading the state machines that a cluster file names as ``module:Class``."""

from __future__ import annotations

import importlib
from collections.abc import Mapping
from typing import TYPE_CHECKING

from paxos.core.errors import ConfigurationInvalid
from paxos.core.state_machine import StateMachine

if TYPE_CHECKING:
    pass


class MachineInvalid(ConfigurationInvalid):
    """A state machine that cannot be loaded; the text names it, the class and what is missing."""


# --- state machines -----------------------------------------------------------------------------


def load_machines(machines: Mapping[str, str]) -> dict[str, StateMachine]:
    """Make a fresh state machine for each name from its ``module:Class``.

    Raises:
        MachineInvalid: One cannot be imported or made, or lacks a method.
    """
    return {name: _load_machine(name, where) for name, where in machines.items()}


def _load_machine(name: str, where: str) -> StateMachine:
    module_name, _, class_name = where.partition(":")
    what = f"state machine {name!r} ({where})"
    try:
        made: StateMachine = getattr(importlib.import_module(module_name), class_name)()
    except ModuleNotFoundError as error:
        raise MachineInvalid(
            f"{what}: no module {error.name!r}; install it, or put its directory on PYTHONPATH"
        ) from error
    except AttributeError as error:
        raise MachineInvalid(f"{what}: {error}; check the spelling of the class") from error
    except Exception as error:
        # Somebody else's code: whatever it raises is the answer to "can it be loaded?".
        raise MachineInvalid(
            f"{what}: cannot be loaded: {type(error).__name__}: {error}"
        ) from error
    check_machine(name, made)
    return made


def check_machine(name: str, machine: StateMachine) -> None:
    """Refuse what is not a state machine.

    Raises:
        MachineInvalid: It is a class, or lacks one of the four methods.
    """
    if isinstance(machine, type):
        made = machine.__name__
        raise MachineInvalid(
            f"state machine {name!r} is the class {made}, and an instance is wanted here: {made}()"
        )
    verbs = ("apply", "query", "snapshot", "restore")
    missing = [verb for verb in verbs if not callable(getattr(machine, verb, None))]
    if len(missing) == len(verbs) and callable(machine):
        raise MachineInvalid(
            f"state machine {name!r} is a {type(machine).__name__}, and an instance is wanted here:"
            " if it is a factory, call it"
        )
    if missing:
        raise MachineInvalid(
            f"state machine {name!r} ({type(machine).__qualname__}) has no method"
            f" {' and no '.join(missing)}; a state machine needs {', '.join(verbs)}"
        )

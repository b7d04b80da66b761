"""Loading the state machines that a cluster file names as ``module:Class``."""

from __future__ import annotations

import importlib
from collections.abc import Mapping

from paxos.core.errors import ConfigurationInvalid
from paxos.core.state_machine import StateMachine

DEFAULT_MACHINES: Mapping[str, str] = {
    "config": "statemachines.edge_config:EdgeConfig",
    "tasks": "statemachines.task_log:TaskLog",
}
"""The state machines of a new cluster, by their ``--machine`` name."""


class MachineInvalid(ConfigurationInvalid):
    """A state machine cannot be loaded. The message gives its name, its class and the problem."""


def load_machines(machines: Mapping[str, str]) -> dict[str, StateMachine]:
    """Import and instantiate each state machine from its ``module:Class``.

    Raises:
        MachineInvalid: A class cannot be imported or instantiated, or lacks a required method.
    """
    return {name: _load_machine(name, location) for name, location in machines.items()}


def _load_machine(name: str, location: str) -> StateMachine:
    if not location:
        raise MachineInvalid(
            f"state machine {name!r} has no class in cluster.toml, because an application passes an"
            f" instance: add --machine {name}=MODULE:CLASS, or name it in [machines]"
        )
    module_name, _, class_name = location.partition(":")
    label = f"state machine {name!r} ({location})"
    try:
        machine: StateMachine = getattr(importlib.import_module(module_name), class_name)()
    except ModuleNotFoundError as error:
        raise MachineInvalid(
            f"{label}: no module {error.name!r}; install it, or put its directory on PYTHONPATH"
        ) from error
    except AttributeError as error:
        raise MachineInvalid(f"{label}: {error}; check the spelling of the class") from error
    except Exception as error:
        # Application code can raise any exception on import or construction.
        raise MachineInvalid(
            f"{label}: cannot be loaded: {type(error).__name__}: {error}"
        ) from error
    check_machine(name, machine)
    return machine


def check_machine(name: str, machine: StateMachine) -> None:
    """Check that an object implements the state machine interface.

    Raises:
        MachineInvalid: It is a class instead of an instance, or lacks one of the four methods.
    """
    if isinstance(machine, type):
        class_name = machine.__name__
        raise MachineInvalid(
            f"state machine {name!r} is the class {class_name}, but an instance is required:"
            f" {class_name}()"
        )
    methods = ("apply", "query", "snapshot", "restore")
    missing = [method for method in methods if not callable(getattr(machine, method, None))]
    if len(missing) == len(methods) and callable(machine):
        raise MachineInvalid(
            f"state machine {name!r} is a {type(machine).__name__}, but an instance is required;"
            " if it is a factory, call it"
        )
    if missing:
        raise MachineInvalid(
            f"state machine {name!r} ({type(machine).__qualname__}) has no method"
            f" {' and no '.join(missing)}; a state machine needs {', '.join(methods)}"
        )

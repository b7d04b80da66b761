"""Creating state machines from factories, or from a cluster file's ``module:Class`` entries."""

from __future__ import annotations

import importlib
import sys
import threading
from collections.abc import Callable, Mapping
from decimal import Context, localcontext
from pkgutil import resolve_name
from typing import ClassVar, cast, get_protocol_members
from weakref import WeakValueDictionary

from paxos.core.errors import ConfigurationInvalid
from paxos.core.state_machine import Guarded, Numbered, StateMachine, Timed, Versioned
from paxos.support.opener_context import OPENER_CONTEXT

DEFAULT_MACHINES: Mapping[str, str] = {
    "config": "statemachines.edge_config:EdgeConfig",
    "tasks": "statemachines.task_log:TaskLog",
}
"""The state machines of a new cluster, by their ``--machine`` name."""

MachineFactory = Callable[[], StateMachine]
"""A class or function that returns a new state machine on each call."""


class MachineInvalid(ConfigurationInvalid):
    """A state machine cannot be loaded. The message gives its name, its class and the problem."""


class MachineClaim:
    """Keeps an instance from a second node, which would apply each command to it again.

    Raises:
        MachineInvalid: A node has acquired one of ``machines``.
    """

    # The instances that a node of this process has acquired, by ``id``. An entry outlives its node,
    # because the instance keeps the state, and ends with the instance or with ``release``.
    _used: ClassVar[WeakValueDictionary[int, StateMachine]] = WeakValueDictionary()
    # The same for instances whose ``__slots__`` allow no weak reference. Released versions accept
    # those, so they cannot be refused. The strong reference keeps the ``id`` from being reused. No
    # instance is in both registries.
    _retained: ClassVar[dict[int, StateMachine]] = {}
    # Nodes may start in several threads, so ``acquire`` must check and record atomically.
    _lock = threading.Lock()

    def __init__(self, machines: Mapping[str, StateMachine]) -> None:
        self._machines = dict(machines)
        self._check_unused()

    def acquire(self) -> None:
        """Mark the instances as used, or raise ``MachineInvalid`` if another node was first."""
        with self._lock:
            self._check_unused()
            self._free_discarded()
            for machine in self._machines.values():
                registry = self._used if type(machine).__weakrefoffset__ else self._retained
                registry[id(machine)] = machine

    def release(self) -> None:
        """Let another node use the instances, which must still have their initial state."""
        for machine in self._machines.values():
            self._used.pop(id(machine), None)
            self._retained.pop(id(machine), None)

    def _free_discarded(self) -> None:
        """Drop the instances that nothing else refers to, so that restarts do not leak states."""
        unshared = {0: object()}  # for comparison, as the counts differ between Python versions
        for key in list(self._retained):
            if sys.getrefcount(self._retained.get(key)) == sys.getrefcount(unshared.get(0)):
                self._retained.pop(key, None)

    def _check_unused(self) -> None:
        for name, machine in self._machines.items():
            if id(machine) in self._used or id(machine) in self._retained:
                raise MachineInvalid(
                    f"state machine {name!r}: a node has already used this instance, so commands"
                    " would be applied twice. Pass its class, or a function that creates a new one"
                )


def make_machine(name: str, source: MachineFactory | StateMachine) -> StateMachine:
    """Return a new state machine from a factory, or validate and return an instance.

    Raises:
        MachineInvalid: The result is not a state machine, or the factory reuses an instance.
    """
    if isinstance(source, type) or (callable(source) and not hasattr(source, "apply")):
        # A node that is opened again would replay its log on top of a reused instance's state.
        first, machine = call_factory(name, source), call_factory(name, source)
        check_distinct(name, first, machine)
    else:
        machine = cast(StateMachine, source)
        check_machine(name, machine)
    return machine


def call_factory(name: str, factory: MachineFactory | StateMachine) -> StateMachine:
    """Call a factory once, and validate its result.

    Raises:
        MachineInvalid: It is not callable, or does not return a state machine.
    """
    if not callable(factory):
        kind = type(factory).__name__
        raise MachineInvalid(
            f"state machine {name!r} is an instance of {kind}, but a factory is required,"
            f" because each replica needs its own: pass lambda: {kind}(...)"
        )
    machine = _create(factory)
    check_machine(name, machine)
    return machine


def _create(factory: MachineFactory) -> StateMachine:
    """Call a factory. A typed machine asks for the ``decimal`` context of the node's opener.

    It needs that of this thread too, for slots below feature level 11. The factory may adjust
    either, so it is called in both if they differ.
    """
    machine = factory()
    opener = OPENER_CONTEXT.get()
    if opener is not None and hasattr(machine, "_take_decimal_settings"):
        from statemachines.typed.interface import settings_of  # lazy: only for typed machines

        if settings_of(opener) != settings_of(Context()):
            with localcontext(opener):
                machine._take_decimal_settings(factory())
    return machine


def check_distinct(name: str, *machines: StateMachine) -> None:
    """Raise ``MachineInvalid`` if the results of a factory include the same instance twice."""
    if len(set(map(id, machines))) < len(machines):
        raise MachineInvalid(
            f"state machine {name!r}: its factory returns the same instance each time, and"
            " every replica needs its own: create the state machine inside the factory"
        )


def check_builtins(machines: Mapping[str, StateMachine]) -> None:
    """Raise ``MachineInvalid`` if another state machine has the name of a built-in one."""
    for name, location in DEFAULT_MACHINES.items():
        if not isinstance(machines[name], resolve_name(location)):
            raise MachineInvalid(
                f"builtins=True needs the name {name!r}, but one of your state machines has it."
                " In a new cluster, rename yours. In an existing one, omit builtins=True"
            )


def load_machines(machines: Mapping[str, str]) -> dict[str, StateMachine]:
    """Import and instantiate each state machine from its ``module:Class``.

    Raises:
        MachineInvalid: A class cannot be imported or instantiated, or lacks a required method.
    """
    return {name: load_machine(name, location) for name, location in machines.items()}


def load_machine(name: str, location: str) -> StateMachine:
    """Import and instantiate one state machine; see ``load_machines``."""
    if not location:
        raise MachineInvalid(
            f"state machine {name!r} has no class in cluster.toml, because an application passes it"
            f" to open_node: add --machine {name}=MODULE:CLASS, or name it in [machines]"
        )
    module_name, _, class_name = location.partition(":")
    label = f"state machine {name!r} ({location})"
    try:
        machine = _create(getattr(importlib.import_module(module_name), class_name))
    except ModuleNotFoundError as error:
        raise MachineInvalid(
            f"{label}: no module {error.name!r}; install it, or put its directory on PYTHONPATH"
        ) from error
    except AttributeError as error:
        hint = "check the spelling of the class"
        if module_name in ("statemachines", "transports"):
            hint = f"that is a package of multipaxos, so rename your {module_name}.py"
        raise MachineInvalid(f"{label}: {error}; {hint}") from error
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
        MachineInvalid: It is a class instead of an instance, lacks one of the four methods, or has
            optional ones that a node would not find.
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
    # ``isinstance`` ignores ``__getattr__``, so a proxy would lose its timers or its permissions.
    optional: tuple[type, ...] = (Timed, Guarded, Numbered, Versioned)
    forwarded = [
        member
        for interface in optional
        if not isinstance(machine, interface)
        and all(getattr(machine, each, None) for each in get_protocol_members(interface))
        for member in sorted(get_protocol_members(interface))
    ]
    if forwarded:
        raise MachineInvalid(
            f"state machine {name!r} ({type(machine).__qualname__}) forwards {', '.join(forwarded)}"
            " with __getattr__, which a node does not follow. Define them in the class, or inherit"
            " them. To run without them, replace __getattr__ with the methods that you need"
        )

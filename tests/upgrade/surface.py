"""What programs and scripts can call: functions with their arguments, commands with their flags.

As a program, it prints these as JSON for the first release on the module path.
"""

from __future__ import annotations

import inspect
import json
from importlib import import_module

import click

from jepsen_like.cli.program import cli
from paxos.cli.program import main

MODULES = {
    "paxos": """cluster service transport core.acceptor core.learner core.proposer
        operations.changes operations.live runtime.admin runtime.client storage.base testing.disk
        testing.state_machine_suite testing.storage_suite testing.transport_suite""",
    "transports": "memory tcp websocket",
    "statemachines": """edge_config edge_config_client placement placement_assignment
        placement_shares task_handlers task_log task_log_answers task_log_client task_log_requests
        task_outbox task_pipelines task_worker""",
    "jepsen_like": """harness history report report.facts checkers.linearizability
        checkers.state_machines workload.base workload.registers""",
}
"""The modules in the release's manual or examples, the roles, the interfaces and their adapters."""


def arguments(function):
    """Return the names of the positional, all, and the required parameters."""
    every = inspect.signature(function).parameters.values()
    named = [each for each in every if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)]
    if function.__name__ == "__new__":
        del named[0]  # the class, which no caller names
    return {
        "by place": [each.name for each in named if each.kind != each.KEYWORD_ONLY],
        "all": [each.name for each in named],
        "required": [each.name for each in named if each.default is each.empty],
    }


def functions(module_name):
    """Yield ``module:name`` and the arguments of a module's functions, and of its classes'."""
    module = import_module(module_name)
    own = [n for n, v in vars(module).items() if getattr(v, "__module__", "") == module_name]
    for name in getattr(module, "__all__", own):
        value = getattr(module, name)
        if name.startswith("_"):
            continue
        if inspect.isfunction(value):
            yield f"{module_name}:{name}", arguments(value)
        elif inspect.isclass(value):
            for part, method in inspect.getmembers(value):
                is_public = part in ("__init__", "__new__") or not part.startswith("_")
                if is_public and (inspect.isfunction(method) or inspect.ismethod(method)):
                    yield f"{module_name}:{name}.{part}", arguments(method)


def words(name, command):
    """Yield a command, and it with each flag, choice, variable and command that it takes."""
    yield name
    for option in command.params:
        if isinstance(option, click.Option):
            for flag in (*option.opts, *option.secondary_opts):
                yield f"{name} {flag}"
                yield from (f"{name} {flag} {each}" for each in getattr(option.type, "choices", ()))
            if option.envvar:
                yield f"{option.envvar}= {name}"
    if isinstance(command, click.Group):
        context = click.Context(command)
        for below in [*command.list_commands(context), *getattr(command, "aliases", ())]:
            yield from words(f"{name} {below}", command.resolve_command(context, [below])[1])


def commands():
    """Return the words of both command lines."""
    return [*words("paxos", main), *words("jepsen_like", cli)]


if __name__ == "__main__":
    names = [*MODULES, *(f"{top}.{each}" for top in MODULES for each in MODULES[top].split())]
    found = dict(each for name in names for each in functions(name))
    print(json.dumps({"functions": found, "commands": commands()}))

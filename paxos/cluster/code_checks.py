"""The start-up checks of the application's state machines: determinism, and the replay."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from paxos.cluster import ClusterFile
from paxos.cluster.machines import MachineInvalid
from paxos.cluster.replay_check import (
    FindingCounts,
    is_new_machine,
    read_accepted_findings,
)
from paxos.core.ids import NodeId
from paxos.core.state_machine import StateMachine
from paxos.logging import setup as log_setup
from paxos.logging.flight_recorder import FlightRecorder
from paxos.replay.history import read_history
from paxos.replay.record import NodeRun, read_record
from paxos.replay.recorder import RecordingConfig
from paxos.replay.startup import check_at_startup, requires_exact_replay, supports_replay_observer
from paxos.replay.unfinished import log_unfinished
from paxos.runtime.user_code.watchdog import Watchdog
from paxos.storage.base import StorageError
from paxos.support import simulation
from statemachines.typed import Machine, State
from statemachines.typed.interface import EXEMPTION_COMMENT, checks_determinism, index_findings


def count_findings(machine: StateMachine) -> FindingCounts | None:
    """Return the number of each kind of finding, or None if the scan is turned off."""
    if not isinstance(machine, Machine):
        return {}
    if not checks_determinism(machine):
        return None
    return {key: len(texts) for key, texts in index_findings(machine).items()}


async def check_determinism(
    cluster: ClusterFile, node: NodeId, machines: Mapping[str, StateMachine]
) -> None:
    """Raise ``MachineInvalid`` for a finding or a plain state that the node has not run with."""
    for name, machine in machines.items():
        if isinstance(machine, Machine) and not machine._is_transactional:
            await _check_state_class(cluster, node, name, machine)
        if isinstance(machine, Machine) and machine.nondeterminism:
            await _check_findings(cluster, node, name, machine)


async def _check_state_class(
    cluster: ClusterFile, node: NodeId, name: str, machine: Machine[Any]
) -> None:
    """Refuse a new state machine whose failed commands would keep their changes.

    A deployed one must replay as it ran. A cluster in memory may be a test of such code.
    """
    state = machine.state  # that of the newest version, at which a new state machine starts
    if isinstance(state, State) or not checks_determinism(machine) or cluster.storage == "memory":
        return
    has_joined = any(entry.id == node for entry in cluster.joined)
    directory = cluster.data_directory(node)
    if await simulation.run_in_thread(is_new_machine, directory, name, has_joined):
        raise MachineInvalid(
            f"the state of the new state machine {name!r} does not derive from typed.State, so a"
            " command that fails would keep its changes. Declare it as"
            f" `class {type(state).__name__}(typed.State)`. If another cluster runs this code, do"
            " that in a new version. To run it unchanged, pass check_determinism=False to"
            " typed.Machine"
        )


async def _check_findings(
    cluster: ClusterFile, node: NodeId, name: str, machine: Machine[Any]
) -> None:
    """Refuse new findings. Code that is deployed must keep running, so it gets a warning."""
    has_joined = any(entry.id == node for entry in cluster.joined)
    accepted: FindingCounts | None = None if has_joined else {}
    if cluster.storage != "memory":
        accepted = await simulation.run_in_thread(
            read_accepted_findings, cluster.data_directory(node), name, has_joined
        )
    new = [
        text
        for key, texts in index_findings(machine).items()
        if accepted is not None and len(texts) > accepted.get(key, 0)
        for text in texts
    ]
    if new:
        raise MachineInvalid(
            f"state machine {name!r} is not deterministic, so its replicas would diverge:\n"
            + "".join(f"  {each}\n" for each in dict.fromkeys(new))
            + "If a line cannot affect the state or a result, end it with the comment"
            f" `{EXEMPTION_COMMENT}`. To turn off every check, pass check_determinism=False to"
            " typed.Machine"
        )
    for each in machine.nondeterminism:
        log_setup.logger(node=node).warning(
            "a state machine is not deterministic", code="nondeterminism", machine=name, why=each
        )


async def check_replay(
    cluster: ClusterFile, node: NodeId, run: NodeRun, machines: Mapping[str, StateMachine]
) -> RecordingConfig | None:
    """Check the code against the recorded results, or leave that to the node's own replay."""
    directory = cluster.data_directory(node)
    exact_replay_machines = tuple(
        name for name, machine in machines.items() if requires_exact_replay(machine)
    )
    can_observe_replay = cluster.storage == "segments" and all(
        supports_replay_observer(machines[n]) for n in exact_replay_machines
    )
    record = None
    if exact_replay_machines and not can_observe_replay:
        try:
            history = await simulation.run_in_thread(read_history, directory)
        except (StorageError, OSError) as error:
            # If the log itself is the cause, loading it fails next, and gives the fix.
            log_setup.logger(node=node).warning(
                "the replay check was skipped", code="replay_check_skipped", why=str(error)
            )
        else:
            with log_setup.recording_to(FlightRecorder(directory)):
                log = log_setup.logger(node=node)
            log_unfinished(node, history.entries, history.record, history.latest)
            # Not in a worker thread: a state machine is only ever used by its node's thread.
            with Watchdog(log):
                check_at_startup(history, run, machines)
            record = history.record
    if record is None:
        record = await simulation.run_in_thread(read_record, directory, cluster.cluster)
    observed = tuple(
        name
        for name in exact_replay_machines
        if can_observe_replay or type(machines[name]) is not Machine
    )
    return RecordingConfig(directory, run, record, observed if record.run else ())

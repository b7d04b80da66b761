"""The commands and reads of all clients, as seen and changed on the simulated network."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import msgpack

from jepsen_like.harness.apps.nemesis import Nemesis
from jepsen_like.harness.apps.stale_reads import PastStates
from jepsen_like.harness.apps.timeline import Event, Timeline
from paxos import codec
from paxos.cluster.machines import DEFAULT_MACHINES
from paxos.core.messages import (
    KEEPALIVE,
    FreshAnswer,
    FreshRead,
    Read,
    ReadAnswer,
    Results,
    Status,
    Submit,
)
from paxos.core.state_machine import CRASH_PREFIX, request_name
from paxos.testing.display import BytesFormatter, make_formatter
from statemachines.edge_config import format as config
from statemachines.task_log import format as task_log
from statemachines.typed.interface import KEYED_COMMAND, KeyedCommand, display_key

if TYPE_CHECKING:
    from jepsen_like.harness.run import Tally
    from jepsen_like.world.network import Channel
    from jepsen_like.world.simulation import Simulation


_CONFIG_OPERATIONS = {
    config.PUT: "put",
    config.DELETE: "delete",
    config.COMPARE_AND_SET: "compare and set",
    config.TRANSACTION: "transaction",
    config.GET: "get",
    config.RANGE: "list",
    config.ADD: "add",
    config.GRANT: "grant a lease",
    config.RENEW: "renew lease",
    config.REVOKE: "revoke lease",
    config.QUEUE_POSITION: "wait for a turn",
}


class MachineCrashed(Exception):
    """A command or query has raised an exception other than ``CommandFailed``."""


class _ConfigFormatter(BytesFormatter):
    """Shows the operation of a request to the configuration store, with its keys and values."""

    def request(self, data: bytes) -> str:
        try:
            _, operation, *fields = msgpack.unpackb(data, strict_map_key=False)
        except ValueError, TypeError:
            return f"config: {super().request(data)}"
        if operation in (config.RENEW, config.REVOKE):
            fields = [str(each) for each in fields]
        return (
            f"config: {_CONFIG_OPERATIONS.get(operation, 'request')} {_list_texts(fields)}".strip()
        )

    def result(self, request: bytes, data: bytes) -> str:
        try:
            fields = msgpack.unpackb(data, strict_map_key=False)
        except ValueError:
            return super().result(request, data)
        if not isinstance(fields, list):
            return "done"
        return (
            "not applied"
            if any(each is False for each in fields)
            else _list_texts(fields) or "done"
        )


def _list_texts(value: object) -> str:
    """Return the keys and values in a decoded message, without numbers and content types."""
    if isinstance(value, list):
        return " ".join(filter(None, map(_list_texts, value)))
    if isinstance(value, bytes) and value:
        return f"= {value.decode(errors='backslashreplace')}"
    is_shown = isinstance(value, str) and not value.startswith(("application/", "text/"))
    return str(value) if is_shown else ""


def _split_key(data: bytes) -> tuple[bytes, str]:
    """Return a typed command without its idempotency key, and the text that shows that key."""
    with suppress(ValueError, TypeError):
        name, fields = msgpack.unpackb(data)
        if name == KEYED_COMMAND:
            keyed = KeyedCommand(*fields)
            return keyed.command, f" with key {display_key(keyed.key)!r}"
    return data, ""


def _find_completed_task(command: bytes) -> str | None:
    """Return the ID of a task that a command for the task log reports as completed, if any."""
    with suppress(ValueError):  # the application may send any bytes
        match msgpack.unpackb(command, strict_map_key=False):
            case [_, task_log.COMPLETE, str(task), *_]:
                return task
            case [_, task_log.EXCHANGE, _, _, _, list(reports), *_]:
                return next((each[2] for each in reports if each[1] == task_log.COMPLETE), None)
    return None


class Traffic:
    """Counts what clients have completed. For a report, it also adds that to the timeline.

    Args:
        tally: Receives the counts.
        timeline: Receives the requests, or None to save the time of formatting them.
        simulation: The run.
        nemesis: Is notified of requests, and decides which reads are stale.
        past: Answers those reads.
    """

    def __init__(
        self,
        tally: Tally,
        timeline: Timeline | None,
        simulation: Simulation,
        nemesis: Nemesis,
        past: PastStates,
    ) -> None:
        self._tally, self._timeline = tally, timeline
        self._simulation, self._nemesis, self._past = simulation, nemesis, past
        # A worker's polls would drown the rest, so the task queue is left out.
        self._formatters: dict[str, BytesFormatter] = {"config": _ConfigFormatter()}
        # A request that a client sends again has one event.
        self._requests: dict[Hashable, tuple[Event, BytesFormatter, bytes]] = {}
        self._sent: set[Hashable] = set()
        self._reads: dict[tuple[Channel, int], Hashable] = {}
        self._bounded_reads: dict[tuple[Channel, int], tuple[FreshRead, float]] = {}
        self._final_events: set[int] = set()

    def learn_machines(self, machines: Mapping[str, Any]) -> None:
        """Prepare to format the requests of a node's state machines."""
        for name, machine in machines.items() if self._timeline is not None else ():
            if name not in self._formatters and name not in DEFAULT_MACHINES:
                factory = machine if callable(machine) else lambda machine=machine: machine
                self._formatters[name] = make_formatter(factory)

    def on_send(self, channel: Channel, frames: list[bytes]) -> None:
        """Observe frames from a client."""
        count, completed_task = len(self._sent), None
        for _, message in _decode(codec.decode_client, frames):
            if isinstance(message, Submit):
                for number, command in enumerate(message.commands, message.first):
                    if message.machine == "tasks" and (message.session, number) not in self._sent:
                        completed_task = completed_task or _find_completed_task(command)
                    self._add((message.session, number), channel, message.machine, command)
            elif isinstance(message, Read) and message.number != KEEPALIVE.number:
                key = (channel.own_host, message.number, message.query)
                self._reads[channel, message.number] = key
                bound = ""
                if isinstance(message, FreshRead) and message.max_age:
                    self._bounded_reads[channel, message.number] = message, self._simulation.now
                    bound = f" with max_age={message.max_age / 1e6:g}"
                self._add(key, channel, message.machine, message.query, bound)
        if len(self._sent) > count:  # faults are scarce, so none is spent on handshakes and repeats
            self._nemesis.on_request(channel.own_host, channel.other_host)
        if completed_task is not None:
            self._nemesis.on_report(channel, completed_task)

    def _add(
        self, key: Hashable, channel: Channel, machine: str, data: bytes, note: str = ""
    ) -> None:
        self._sent.add(key)
        formatter = self._formatters.get(machine)
        if self._timeline is not None and formatter is not None and key not in self._requests:
            data, key_text = _split_key(data)
            if request_name(data).startswith(b"\0"):
                return  # the library's own, such as a worker's poll
            event = self._timeline.add_request(
                channel.own_host, formatter.request(data) + key_text + note
            )
            self._requests[key] = event, formatter, data

    def on_receive(self, channel: Channel, frames: list[bytes]) -> None:
        """Observe frames for a client, and make the answers stale that a fault strikes."""
        for index, message in _decode(codec.decode_answer, frames):
            if isinstance(message, Results):
                for result in message.results:
                    self._tally.commands += result.status in (Status.DONE, Status.FAILED)
                    self._tally.refusals += result.status == Status.FAILED
                    self._complete((message.session, result.request), result.status, result.data)
            elif isinstance(message, ReadAnswer) and message.number != KEEPALIVE.number:
                origin = f" from {channel.other_host}"
                if (older := self._find_stale_answer(channel, message)) is not None:
                    origin += ", stale" * (older.data != message.data)
                    message, frames[index] = older, codec.encode(older)
                self._tally.reads += message.status == Status.DONE
                key = self._reads.get((channel, message.number))
                self._complete(key, message.status, message.data, origin)
                if message.status == Status.DONE:  # another client may use the same number
                    self._requests.pop(key, None)
                    self._sent.discard(key)

    def _find_stale_answer(self, channel: Channel, answer: ReadAnswer) -> FreshAnswer | None:
        request = self._bounded_reads.pop((channel, answer.number), None)
        if request is None or not isinstance(answer, FreshAnswer):
            return None
        if (fault := self._nemesis.on_bounded_read()) is None:
            return None
        older = self._past.find_oldest(channel.other_host, *request, answer)
        fault.stale_reads += older is not None
        return older

    def _complete(self, key: Hashable, status: int, data: bytes, origin: str = "") -> None:
        if self._timeline is not None and key in self._requests:
            event, formatter, request = self._requests[key]
            if id(event) in self._final_events:
                return  # a follower and the leader have both responded
            if status in (Status.DONE, Status.FAILED):
                self._final_events.add(id(event))
            text = (
                formatter.result(request, data)
                if status == Status.DONE
                else f"{Status(status).name.lower()}: {data.decode(errors='replace')}"
            )
            self._timeline.complete(event, text + origin)
        if status == Status.FAILED and data.startswith(CRASH_PREFIX.encode()):
            # Here, because the application's error handler would turn it into a status.
            self._simulation.fail(MachineCrashed(data.decode(errors="replace")))


def _decode(
    decode: Callable[[bytes], object], frames: Iterable[bytes]
) -> Iterator[tuple[int, object]]:
    for index, frame in enumerate(frames):
        try:
            yield index, decode(frame)
        except codec.ProtocolError:
            pass  # it belongs to the handshake

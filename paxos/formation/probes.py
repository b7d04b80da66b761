"""Probes on the network: sending one, and the listener of a node that has no open log."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

import trio

from paxos.connect import TransportFor
from paxos.formation.messages import (
    BootstrapRecord,
    ClusterView,
    FormatInvalid,
    Probe,
    ProbeResponse,
    decode_probe,
    decode_response,
    encode_probe,
    encode_response,
)
from paxos.net import handshake
from paxos.net.connection_quota import ConnectionQuota, parse_host
from paxos.net.lingering import LingeringChannels
from paxos.net.poller import Poller
from paxos.runtime.network.admission import PENDING_HANDSHAKES_MAX
from paxos.runtime.network.connections import HANDSHAKE_TIMEOUT_S
from paxos.runtime.node import Node
from paxos.security.credentials import listener_credentials
from paxos.support.exception_groups import unwrap_groups
from paxos.transport import Channel, ChannelClosed, TransportError

PROBE_TIMEOUT_S = 3.0
"""The timeout of a probe. A silent peer does not delay the probes of the others."""


async def probe(url: str, transport_for: TransportFor, request: Probe) -> ProbeResponse | str:
    """Return the answer of the node at ``url``, or the reason that there is none."""
    try:
        with trio.move_on_after(PROBE_TIMEOUT_S):
            frame = await _send_request(
                url, transport_for, handshake.encode_probe(encode_probe(request))
            )
            return decode_response(handshake.decode_probe_response(frame))
    except (ChannelClosed, TransportError, handshake.HandshakeRefused) as error:
        return str(error)
    except (FormatInvalid, handshake.HandshakeInvalid) as error:
        return f"the answer is malformed: {error}"
    return f"no answer within {PROBE_TIMEOUT_S:g} s"


async def _send_request(url: str, transport_for: TransportFor, request: bytes) -> bytes:
    with unwrap_groups(), Poller() as poller:
        async with trio.open_nursery() as nursery:
            channel = await transport_for(url).connect(url, poller, nursery)
            try:
                channel.send_nowait([request])
                while not (frames := channel.receive_nowait()):
                    await poller.wait(float("inf"))
            finally:
                channel.close()
                nursery.cancel_scope.cancel()
    return frames[0]


def build_view(node: Node) -> ClusterView:
    """Return what a running node knows about its cluster."""
    replica, runtime = node.metrics()
    return ClusterView(
        node.id,
        runtime.latest_configuration.configuration,
        replica.leader,
        replica.settled,
        runtime.peers,
        replica.applied_through,
    )


def build_probe_response(record: BootstrapRecord, url: str, incarnation: int, node: Node) -> bytes:
    """Return the answer of a node without a peer list. ``url`` applies unless the log has one."""
    view = build_view(node)
    member = view.configuration.member(node.id)
    url = member.url if member and member.url else url
    return encode_response(ProbeResponse(url, incarnation, (), record, view))


async def listen(
    url: str,
    transport_for: TransportFor,
    get_response: Callable[[Probe], ProbeResponse],
    reason: Callable[[], str],
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Answer probes until canceled, and refuse every other connection with ``reason``.

    Args:
        url: The URL to listen on.
        transport_for: Returns the transport for a URL.
        get_response: Returns the answer to a probe. A replica that dials counts as a probe too.
        reason: Returns why the node is waiting.
        task_status: For ``nursery.start``.

    Raises:
        TransportError: Listening on the URL failed.
    """
    deadlines: dict[Channel, float] = {}
    quota: ConnectionQuota[Channel] = ConnectionQuota(PENDING_HANDSHAKES_MAX)
    lingering = LingeringChannels()

    def close(channel: Channel) -> None:
        del deadlines[channel]
        quota.release(channel)
        lingering.close_when_sent(channel)

    def accept(channel: Channel) -> None:
        deadlines[channel] = trio.current_time() + HANDSHAKE_TIMEOUT_S
        poller.wake(channel)
        if (evicted := quota.acquire(channel, parse_host(channel.remote))) is not None:
            close(evicted)

    def respond(channel: Channel) -> None:
        with suppress(ChannelClosed):  # the other side needs no response any more
            frames = channel.receive_nowait()
            if not frames and getattr(channel, "held_bytes", 0) <= handshake.HANDSHAKE_BYTES_MAX:
                return
            channel.send_nowait([_respond(frames[0] if frames else b"", get_response, reason())])
        close(channel)

    credentials = None
    with Poller() as poller:
        try:
            async with transport_for(url).listen(url, poller, accept) as bound_url:
                if credentials := listener_credentials.get(bound_url):
                    credentials.is_waiting = True
                task_status.started()
                while True:
                    wake_at = min([lingering.next_poll(), *deadlines.values()])
                    for channel in await poller.wait(wake_at):
                        if channel in deadlines:
                            respond(channel)
                    lingering.poll()
                    now = trio.current_time()
                    for channel in [each for each, due in deadlines.items() if due <= now]:
                        close(channel)
        finally:
            if credentials:
                credentials.is_waiting = False
            for channel in list(deadlines):
                close(channel)
            lingering.close_all()


def _respond(frame: bytes, get_response: Callable[[Probe], ProbeResponse], reason: str) -> bytes:
    try:
        if (body := handshake.decode_probe(frame)) is not None:
            response = get_response(decode_probe(body))
            return handshake.encode_probe_response(encode_response(response))
        hello = handshake.decode_hello(frame)
    except (FormatInvalid, handshake.HandshakeInvalid) as error:
        return handshake.encode(handshake.Rejected(str(error)))
    if hello.kind is handshake.Kind.REPLICA and hello.cluster.isprintable():
        get_response(Probe(cluster=hello.cluster))
    return handshake.encode(handshake.Rejected(handshake.WAITING_PREFIX + reason))

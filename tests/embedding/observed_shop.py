"""The tutorial's service with Sentry, OpenTelemetry and Prometheus, and with slow reports.

All three libraries export to memory. Commands, queries and request handlers share their objects.
"""

import logging
from collections import deque
from dataclasses import dataclass
from zlib import crc32

import app as tutorial
import sentry_sdk
import shop
from markdown import Markdown
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from prometheus_client import REGISTRY, Counter, Gauge
from sentry_sdk.transport import Transport

from paxos import typed

EVENT_SIZES = deque(maxlen=1000)


class MemoryTransport(Transport):
    def capture_envelope(self, envelope):
        if envelope.get_event():
            EVENT_SIZES.append(len(envelope.serialize()))


logging.basicConfig(level=logging.INFO)
sentry_sdk.init("http://key@127.0.0.1/1", transport=MemoryTransport(), traces_sample_rate=0.1)
SPANS, provider = InMemorySpanExporter(), TracerProvider()
provider.add_span_processor(BatchSpanProcessor(SPANS))
trace.set_tracer_provider(provider)
TRACER = trace.get_tracer("shop")
RECORDS = Counter("records", "Records read or written.")
RUNNING = Gauge("running", "Reports in progress.")
MARKDOWN = Markdown()  # not thread-safe
log = logging.getLogger("shop")


@dataclass(frozen=True)
class Import(typed.Command[shop.Shop, str]):
    count: int

    def apply(self, state, at):
        with TRACER.start_as_current_span("import"), sentry_sdk.start_span(name="import"):
            for _ in range(self.count):
                RECORDS.inc()
                order = shop.Order(at.uuid(), "old@example.com", "tea", 950)
                state.orders[order.id] = order
            try:
                log.debug("%d cents each", 950 / self.count)
            except ZeroDivisionError:
                log.exception("an empty import")
                sentry_sdk.capture_exception()
            return MARKDOWN.reset().convert(f"[{self.count}](/imports)")


@dataclass(frozen=True)
class Checksum(typed.Query[shop.Shop, tuple[int, int]]):
    """It shares nothing, so it moves to a thread by itself."""

    def answer(self, state):
        sums = [crc32(f"{each.id} {each.email}".encode()) for each in state.orders.values()]
        return len(sums), sum(sums)


@dataclass(frozen=True)
class Revenue(typed.Query[shop.Shop, tuple[int, int]], background=True):
    def answer(self, state):
        with TRACER.start_as_current_span("revenue"), RUNNING.track_inprogress():
            cents = 0
            for each in state.orders.values():
                RECORDS.inc()
                cents += each.cents
            return len(state.orders), cents


@dataclass(frozen=True)
class Export(typed.Query[shop.Shop, tuple[int, int]]):
    """It is undeclared, so it stays in place."""

    def answer(self, state):
        with TRACER.start_as_current_span("export"), RUNNING.track_inprogress():
            links = 0
            for _, each in zip(range(600), state.orders.values(), strict=False):
                RECORDS.inc()
                links += "/orders" in MARKDOWN.reset().convert(f"[{each.sku}](/orders)")
            return len(state.orders), links


REPORTS = {each.__name__: each for each in (Checksum, Revenue, Export)}


def machine():
    requests = (shop.Restock, shop.Buy, shop.ReceiptSent, shop.Orders, Import, *REPORTS.values())
    return typed.Machine(shop.Shop, *requests, version=2)


tutorial.machine = machine
app = tutorial.app


@app.post("/imports")
async def import_orders(count: int):
    RECORDS.inc()
    return await app.state.shop.submit(Import(count), timeout=60)


@app.get("/reports/{name}")
async def report(name: str, level: str = "linearizable", seconds: float = 60):
    with TRACER.start_as_current_span("request"):
        return await app.state.shop.read(REPORTS[name](), level=level, timeout=seconds)


@app.get("/telemetry")
def telemetry():
    provider.force_flush()
    return {
        "running": REGISTRY.get_sample_value("running"),
        "spans": sorted({each.name for each in SPANS.get_finished_spans()}),
        "event_bytes_max": max(EVENT_SIZES, default=0),
    }

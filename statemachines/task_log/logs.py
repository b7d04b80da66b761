"""The log of a task: the last lines that its attempts have written, and their errors.

A log is a stream of UTF-8 lines, of which the task keeps the end. Readers and writers address it by
byte offset. So a repeated append adds nothing, and a reader can tell how much it has missed.
"""

from __future__ import annotations

from statemachines.task_log.format import LOG_BYTES_MAX, LogTail, clamp_estimate

_EMPTY = LogTail(b"", 0, 0, 0)


def last_lines(text: bytes) -> bytes:
    """Return the whole lines at the end of ``text`` that fit into a log."""
    if len(text) <= LOG_BYTES_MAX:
        return text
    return text[-LOG_BYTES_MAX - 1 :].partition(b"\n")[2]


def append_output(log: LogTail | None, token: int, offset: int, text: bytes) -> LogTail:
    """Add what a claim has written from ``offset`` on, counted from the start of that claim.

    If the worker has skipped lines, the earlier ones are dropped too, so a log has no inner gap.
    """
    old, end, last_token, received = log or _EMPTY
    if token != last_token:
        received = 0
    if offset > received:
        old, end = b"", end + offset - received
    new = text[max(0, received - offset) :]
    received = max(received, offset + len(text))
    return LogTail(last_lines(old + new), clamp_estimate(end + len(new)), token, received)


def append_error(log: LogTail | None, line: str) -> LogTail:
    """Add the line that ends an attempt."""
    log, new = log or _EMPTY, f"{line}\n".encode()
    return log._replace(text=last_lines(log.text + new), end=clamp_estimate(log.end + len(new)))


def read_from(log: LogTail | None, offset: int) -> tuple[int, bytes]:
    """Return the first retained offset from ``offset`` on, and the text from there."""
    text, end, _, _ = log or _EMPTY
    first = end - len(text)
    return max(offset, first), text[max(0, offset - first) :]

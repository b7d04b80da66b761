"""A log writer that says which slots are not durable yet, so that no result vote covers them."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain
from operator import itemgetter

from paxos.core.consensus.records import AcceptedRecord, DecidedRecord, Record
from paxos.core.ids import Slot
from paxos.runtime.disk.log_writer import LogWriter

_RECORDS_WITH_SLOTS = (AcceptedRecord, DecidedRecord)


class SlotLogWriter(LogWriter):
    """See ``paxos.core.serving.confirmation.power_loss`` for the rule that needs this."""

    def unsynced_slots(self) -> Sequence[Slot]:
        """Return the slots of the values that are staged or in flight."""
        if not self.has_work:
            return ()
        return [
            record.slot
            for persist in chain(self._in_flight, map(itemgetter(0), self._staged_writes))
            for record in persist.records
            if isinstance(record, _RECORDS_WITH_SLOTS)
        ]

    def write_last(self, records: Sequence[Record]) -> None:
        """See ``LogWriter``. Afterward, the last vote may cover the slots that it has written."""
        super().write_last(records)
        if not self._needs_retry:
            self._in_flight.clear()

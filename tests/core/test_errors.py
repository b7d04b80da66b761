"""Exceptions survive copying and pickling, as process pools require."""

from __future__ import annotations

import copy
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

import pytest

import paxos
from paxos.fleet.validating_store import SchemaViolation, ValueRefused
from statemachines.edge_config.client import LeaseEnded, RevisionCompacted

ERRORS = [
    paxos.RequestFailed("no such account", 7),
    paxos.RequestRefused("no replica led"),
    paxos.OutcomeUnknown("no answer", "17.42"),
    RevisionCompacted(3, 9),
    LeaseEnded(5),
    ValueRefused([SchemaViolation("site-7/fps", "*/fps", ())]),
]


def error_fields(error: Exception) -> tuple[type, str, dict[str, object]]:
    return type(error), str(error), vars(error)


@pytest.mark.parametrize("error", ERRORS, ids=lambda error: type(error).__name__)
def test_copy_of_an_error_has_its_type_text_and_fields(error: Exception) -> None:
    assert error_fields(copy.deepcopy(error)) == error_fields(error)


def test_errors_round_trip_through_a_process_pool() -> None:
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:
        back = pool.submit(list, ERRORS).result(60)
    assert list(map(error_fields, back)) == list(map(error_fields, ERRORS))

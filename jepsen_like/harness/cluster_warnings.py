"""The warnings of a cluster test: findings that the user must see, but that do not fail it."""

from __future__ import annotations

import re
import warnings
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING

from jepsen_like.harness.crashes import Crash, StateMachineCrashWarning

if TYPE_CHECKING:
    from jepsen_like.harness.run import Tally


class ClusterTestWarning(UserWarning):
    """A cluster test left something untested, or found a stuck timer or a harmful upgrade.

    These findings cause it:

    - A command never succeeded, so its code was not tested.
    - A timer is still due after it has fired, which a node would report as failing.
    - The machine has versions, but the step checks that accept a migration saw none.
    - A query reads a field that is not in force yet, so it is unavailable during the deployment.
    - A query changes in a release without a new version, so its answer depends on the node.
    - A field had data, and the migration leaves it at its default.
    - A collection has fewer items after the migration, for example because lower-cased keys
      collide.

    A warning filter can ignore it, but ``filterwarnings = error`` does not make it a failure.
    """


_deferred: ContextVar[list[tuple[Warning, str, int]] | None] = ContextVar("deferred", default=None)


@contextmanager
def defer_warnings() -> Iterator[None]:
    """Show each ``ClusterTestWarning`` only when the context ends.

    The pytest plugin puts this around a test. Otherwise a ``pytest.warns`` for another warning
    would catch it and issue it again, which is an error with ``filterwarnings = error``.
    """
    deferred: list[tuple[Warning, str, int]] = []
    token = _deferred.set(deferred)
    try:
        yield
    finally:
        _deferred.reset(token)
        for each in deferred:
            show_warning(*each)


def warn(text: str, file: str, line: int) -> None:
    """Show a ``ClusterTestWarning``, or defer it."""
    if (deferred := _deferred.get()) is None:
        show_warning(ClusterTestWarning(text), file, line)
    else:
        deferred.append((ClusterTestWarning(text), file, line))


def show_warning(warning: Warning, file: str, line: int) -> None:
    """Show a warning in pytest's summary, or else on standard error.

    A filter can ignore the warning, but not turn it into an error. With ``filterwarnings = error``,
    every new kind of finding would otherwise fail the users' passing tests.
    """
    try:
        warnings.warn_explicit(warning, type(warning), file, line)
    except type(warning):
        warnings.showwarning(warning, type(warning), file, line)


def warn_about_crashes(name: str, crashes: Iterable[Crash]) -> None:
    """Show a warning for each crash."""
    for crash in crashes:
        warning = StateMachineCrashWarning(
            f"{name} CRASHED during the cluster test: {crash.text}\n{crash.traceback}\n"
            "To reject a request, raise paxos.CommandFailed. To fail the test on any other"
            " exception, pass fail_on_exception=True to cluster_test."
        )
        show_warning(warning, crash.file, crash.line)


def describe_untested_commands(name: str, commands: Iterable[str], tally: Tally) -> list[str]:
    """Return a warning text if some of ``commands``, given by wire name, never succeeded."""
    lines = [
        f"  {each}: {tally.rejections[each]} rejected, for example with"
        f" {tally.rejection_examples[each]!r}"
        if tally.rejections[each]
        else f"  {each}: never applied"
        for each in commands
        if not tally.successes[each]
    ]
    heading = f"these commands of {name} never succeeded, so their effects were not tested:"
    fix = (
        "Raise --paxos-budget, or pass commands= with arguments that the state machine accepts. If"
        " they need existing records, assign those to machine.state in the test's factory."
    )
    return ["\n".join([heading, *lines, fix])] if lines else []


def describe_disturbed_queries(name: str, tally: Tally) -> list[str]:
    """Return the warning texts for the queries that behave differently during a deployment."""
    texts = [
        f"{query} of {name} has changed, so during a deployment its answer depends on the node:"
        f" {difference}"
        for query, difference in sorted(tally.changed_queries.items())
    ]
    if tally.unavailable_queries:
        texts.append(
            f"these queries of {name} are unavailable during a deployment, because they read a"
            f" field that is not in force yet: {', '.join(sorted(tally.unavailable_queries))}."
            " Declare each as `def answer(self, state, *, version: int = 1)`, and use the new field"
            " only from its version on."
        )
    return texts


def describe_stuck_timer(name: str, tally: Tally) -> list[str]:
    """Return a warning text if a timer was still due after it had fired."""
    text = (
        f"pass_time() of {name} left due() in the past: {tally.stuck_timer}. A node reports such a"
        " timer as failing, and fires it again before every batch of commands. Remove or reschedule"
        " every timer whose time is at most at.time."
    )
    return [text] if tally.stuck_timer else []


def describe_lost_data(tally: Tally) -> list[str]:
    """Return the migrations' warning texts, with one of those that differ only in their counts."""
    texts = {
        re.sub(r"from \d+ to \d+", "", text): text for text in sorted(tally.migration_warnings)
    }
    return list(texts.values())

"""The leader's checks of commands before it proposes them: roles, and the scope of new grants.

A command that fails them never reaches the log. They are therefore not replicated rules: they need
no feature level, and a log that has such a command replays as it always did.
"""

from __future__ import annotations

from paxos.core.acl import ACCESS, missing_role, unscoped_grant_error
from paxos.core.events import Submission
from paxos.core.messages import Malformed, Result, Status, Submit
from paxos.core.serving.executor import Executor


def screen(
    executor: Executor, submission: Submission, limited_name: str | None
) -> tuple[list[Result], bool]:
    """Return the refusals of a submission's commands, and whether it has other commands too.

    Args:
        executor: The source of the state machines.
        submission: What the client sent.
        limited_name: The client's name if its role keeps it from administering, and otherwise None.
    """
    submit = next(iter(executor.decode_strictly(submission.payload)))
    if isinstance(submit, Malformed) and limited_name is not None:
        # Below level 13, it could swallow the start of the next submission in its batch, or be
        # completed by the previous one. The result would be commands that were never screened.
        return [Result(submission.first, Status.REFUSED, 0, b"malformed submission")], False
    if not isinstance(submit, Submit):
        return [], True
    refusals = []
    for number, command in enumerate(submit.commands, submit.first):
        if limited_name is not None and executor.is_administration(submit.machine, command):
            error = missing_role(limited_name)
        elif submit.machine != ACCESS or not (error := unscoped_grant_error(command)):
            continue
        refusals.append(Result(number, Status.REFUSED, 0, error.encode()))
    return refusals, len(refusals) < len(submit.commands)

"""Shared helpers for administrative commands: cluster access and error translation.

Maps the exceptions of ``paxos.operations`` to exit statuses. If an operation is interrupted, the
message explains that rerunning the command resumes it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

from paxos.cli.connect import run
from paxos.cli.exits import CommandError, Exit
from paxos.cli.options import Target
from paxos.client.admin.discovery import ConfigurationUnknown
from paxos.client.admin.requests import AdminRefused
from paxos.core.errors import ConfigurationInvalid
from paxos.errors import OutcomeUnknown
from paxos.operations.changes import CatchUpTimeout
from paxos.operations.live import LiveCluster
from paxos.operations.membership_plans import DirectoryTaken, PlanRefused
from paxos.storage.base import StorageError
from paxos.support.exception_groups import unwrap_groups


def run_admin_operation[T](target: Target, task: Callable[[LiveCluster], Awaitable[T]]) -> T:
    """Run an administrative operation on the target's cluster.

    Raises:
        CommandError: The operation failed.
    """

    async def work() -> T:
        cluster = LiveCluster(target.endpoints, target.cluster or "", target.timeout_s)
        with translate_admin_errors(), unwrap_groups():
            return await task(cluster)

    return run(work)


@contextmanager
def translate_admin_errors() -> Iterator[None]:
    """Translate errors from administrative operations into a message and an exit status.

    Raises:
        CommandError: For each such error.
    """
    try:
        yield
    except AdminRefused as error:
        raise CommandError(Exit.REFUSED, f"refused: {error.reason}") from error
    except DirectoryTaken as error:
        raise CommandError(Exit.USAGE, error.reason, error.hint) from error
    except PlanRefused as error:
        raise CommandError(Exit.REFUSED, f"refused: {error.reason}", error.hint) from error
    except ConfigurationUnknown as error:
        raise CommandError(Exit.REFUSED, str(error)) from error
    except CatchUpTimeout as error:
        raise CommandError(
            Exit.REFUSED if error.appeared else Exit.UNREACHABLE,
            str(error),
            "Completed steps remain in effect. Run the command again to resume.",
        ) from error
    except OutcomeUnknown as error:
        raise CommandError(
            Exit.UNKNOWN,
            f"the outcome is unknown: {error.reason}",
            "Run the command again; completed steps are not repeated. If there is no leader "
            "(`paxos status`), start the nodes that are down. If the quorum is permanently "
            "lost, see `paxos recover --help`.",
        ) from error
    except (StorageError, ConfigurationInvalid) as error:
        raise CommandError(Exit.USAGE, str(error)) from error
    except OSError as error:
        raise CommandError(Exit.USAGE, f"a file cannot be written or read: {error}") from error

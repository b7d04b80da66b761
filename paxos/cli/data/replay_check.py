"""``paxos inspect --replay``: the output and exit statuses of ``paxos.replay.check``."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path

from paxos import cluster
from paxos.cli.exits import CommandError, Exit
from paxos.cli.output import print_json, print_line
from paxos.cluster.machines import load_machines
from paxos.core.errors import ConfigurationInvalid
from paxos.replay.check import NothingToReplay, ReplayDiffers, check_data_directory
from paxos.storage.base import DataDamaged, StorageError


def check_replay(
    directory: Path, cluster_file: Path | None, machines: dict[str, str], as_json: bool
) -> None:
    """Replay a data directory through the named state machines, and print the result."""
    try:
        configured_machines = {} if cluster_file is None else cluster.load(cluster_file).machines
        report = check_data_directory(directory, load_machines({**configured_machines, **machines}))
    except ReplayDiffers as error:
        if as_json:
            differences = {"result": error.result, "state": error.state}
            fields = {name: each and asdict(each) for name, each in differences.items()}
            print_json({"data_dir": str(directory), "passed": False, **fields})
        message, _, hint = str(error).partition("\n")
        raise CommandError(Exit.DIVERGED, message, hint) from error
    except NothingToReplay as error:
        raise CommandError(Exit.REFUSED, str(error)) from error
    except DataDamaged as error:
        raise CommandError(Exit.CORRUPT, str(error)) from error
    except (ConfigurationInvalid, StorageError, OSError) as error:
        raise CommandError(Exit.USAGE, str(error)) from error
    if as_json:
        print_json({"data_dir": str(directory), "passed": True, **asdict(report)})
    else:
        for line in str(report).splitlines():
            print_line(line)

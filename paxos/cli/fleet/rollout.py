"""``paxos rollout``: staged (canary) rollouts of settings, gated on site health.

The commands are thin wrappers around ``paxos.fleet.rollouts``.
"""

from __future__ import annotations

import json
import re
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

import click

from paxos.cli.config.common import store_options
from paxos.cli.connect import open_client, run
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples, GroupWithExamples
from paxos.cli.options import DurationParam, Target
from paxos.cli.output import ERROR_STYLE, print_json, print_line, print_table, warn
from paxos.cli.styled_cell import StyledCell
from paxos.fleet.rollout_health import Health
from paxos.fleet.rollout_plan import ACTIVE_PHASES, SUPERSEDED_BY, Phase
from paxos.fleet.rollouts import Kept, Rollout, Rollouts
from paxos.fleet.sites import to_json_value
from paxos.input.json_document import parse_json
from paxos.input.quantities import duration_text
from paxos.input.text import InputInvalid

LISTED_ITEMS_MAX: Final = 10
"""Maximum number of sites or keys to list in human-readable output."""

START_EXAMPLE: Final = "paxos rollout start faster cam-3/fps=30 --canary site-7"


@click.group(
    cls=GroupWithExamples,
    examples=[
        ("roll out to site 7, then to 1%, 10% and 100% of sites while healthy", START_EXAMPLE),
        ("show the progress", "paxos rollout status faster"),
        ("restore the previous values at every site", "paxos rollout rollback faster"),
    ],
)
def rollout() -> None:
    """Roll out settings in stages, with health checks.

    A rollout's state is stored in the cluster, but the rollout advances only while a `start`,
    `resume` or `rollback` command is running. If that command is interrupted, `resume` continues
    the rollout. Several of these commands can safely advance the same rollout at the same time.

    A stage passes only if its sites have the change, run with it, stay healthy for the soak time,
    and then report again (`paxos report`). A new rollout stops any unfinished one that changes the
    same keys.

    For a sign of life, the rollout writes the key SITE/.edge/reports/probe, which every edge and
    program of the site must answer in its next report. That costs each of them one revision per
    stage. A site has the soak time, but at least 3 minutes, to run with the change and to restart
    for the last time, and as long again to answer. So a site that was already bad can recover
    through the change. Bad health that is reported after the change fails a site at once.

    A rollout can have up to 20,000 sites, 50 settings and 512 KiB of values. Its state is stored
    under .rollouts/NAME. With an ACL, this command needs `read` and `write` on .rollouts and on the
    sites' paths. To delete a setting, it also needs `read` on the defaults above.
    """


def _parse_percentages(_ctx: click.Context, _param: click.Parameter, text: str) -> list[float]:
    decimal_comma_match = re.search(r"(?<![\d.])(\d+),(\d+)\s*%", text)
    # In "1,10,50%", the single percent sign applies to every number.
    if decimal_comma_match and (text.count("%") > 1 or text.count(",") == 1):
        raise click.BadParameter(
            f"is {decimal_comma_match[0]!r} one percentage or two? Write"
            f" {decimal_comma_match[1]}.{decimal_comma_match[2]}% or "
            f"{decimal_comma_match[1]}%,{decimal_comma_match[2]}%"
        )
    try:
        return [float(each.strip().removesuffix("%")) for each in text.split(",") if each.strip()]
    except ValueError:
        raise click.BadParameter(
            f"{text!r} is not a list of percentages; write it like 1%,10%"
        ) from None


def _parse_percentage(_ctx: click.Context, _param: click.Parameter, text: str) -> float:
    try:
        return float(text.strip().removesuffix("%")) / 100
    except ValueError:
        raise click.BadParameter(f"{text!r} is not a percentage; write it like 5%") from None


def _parse_names(_ctx: click.Context, _param: click.Parameter, text: str) -> list[str]:
    return [each.strip() for each in text.split(",") if each.strip()]


@rollout.command(
    cls=CommandWithExamples,
    examples=[
        ("roll out to site 7, then to 1%, 10% and 100% of sites", START_EXAMPLE),
        (
            "start each stage manually, with `paxos rollout resume`",
            "paxos rollout start av1 defaults/codec=av1 --by-hand --stages 50%,100%",
        ),
    ],
)
@click.argument("name")
@click.argument("settings", nargs=-1, metavar="SETTING=VALUE...")
@click.option("--delete", multiple=True, metavar="SETTING", help="Delete this setting. Repeatable.")
@click.option("--as-json", "is_json", is_flag=True, help="Parse and store the values as JSON.")
@click.option(
    "--sites",
    callback=_parse_names,
    default="",
    metavar="SITE,...",
    help="Roll out only to these sites.",
)
@click.option(
    "--canary",
    callback=_parse_names,
    default="",
    metavar="SITE,...",
    help="Sites that get the change first.",
)
@click.option(
    "--stages",
    callback=_parse_percentages,
    default="1%,10%,100%",
    show_default=True,
    metavar="SHARE,...",
    help="Cumulative percentage of sites in each stage after the canaries.",
)
@click.option("--by-hand", is_flag=True, help="Pause after each stage, until `resume`.")
@click.option(
    "--soak",
    type=DurationParam(min=0),
    default="10m",
    show_default=True,
    metavar="DURATION",
    help="How long a stage must stay healthy before the next one starts.",
)
@click.option(
    "--tolerate",
    callback=_parse_percentage,
    default="0%",
    show_default=True,
    metavar="SHARE",
    help="Percentage of the sites reached that may fail a stage.",
)
@click.option(
    "--allow-silent",
    callback=_parse_names,
    default="",
    metavar="SITE,...",
    help="Sites that need not report after the soak time. Accepts patterns such as 'eu/*'.",
)
@click.option("--partial", is_flag=True, help="Allow the last stage to end below all sites.")
@store_options
def start(
    target: Target,
    *,
    machine: str,
    name: str,
    settings: tuple[str, ...],
    delete: tuple[str, ...],
    is_json: bool,
    sites: list[str],
    canary: list[str],
    stages: list[float],
    by_hand: bool,
    soak: float,
    tolerate: float,
    allow_silent: list[str],
    partial: bool,
) -> None:
    """Start the rollout NAME.

    Runs until the rollout completes, pauses or stops. SETTING is a key relative to each site:
    cam-3/fps changes site-7/cam-3/fps, and the same key at every other site that has reported (see
    `paxos fleet`). The sites are ordered by a hash of the rollout's name and their own. A canary
    must have reported, or be listed in --sites, so that a typo cannot create a site.
    """
    put = _parse_settings(settings, is_json=is_json)

    async def execute(rollouts: Rollouts) -> Rollout:
        await rollouts.start(
            name,
            put,
            delete=delete,
            sites=sites or None,
            canary=canary,
            stages=stages,
            by_hand=by_hand,
            soak=soak,
            tolerate=tolerate,
            allow_silent=allow_silent,
            partial=partial,
        )
        return await rollouts.drive(name, _ProgressReporter(target))

    _fail_if_stopped(_run(target, machine, execute))


def _parse_settings(texts: Sequence[str], *, is_json: bool) -> dict[str, Any]:
    settings: dict[str, Any] = {}
    for text in texts:
        name, separator, value = text.partition("=")
        if not separator or not name:
            raise click.UsageError(f"{text!r} is not SETTING=VALUE; write it like cam-3/fps=30")
        if name in settings:
            raise click.UsageError(f"the setting {name!r} is given twice")
        try:
            settings[name] = parse_json(value) if is_json else value
        except InputInvalid as error:
            raise click.UsageError(f"{name}: {error}") from None
    return settings


@rollout.command(
    cls=CommandWithExamples,
    examples=[
        ("list all rollouts", "paxos rollout status"),
        ("show one rollout and the sites that block it", "paxos rollout status faster"),
    ],
)
@click.argument("name", required=False)
@store_options
def status(target: Target, *, machine: str, name: str | None) -> None:
    """Show the progress of one rollout, or of all rollouts."""
    if name is None:
        all_rollouts = _run(target, machine, lambda rollouts: rollouts.list())
        if target.json:
            for each in all_rollouts:
                print_json(_rollout_fields(each))
        elif all_rollouts:
            _print_rollouts(all_rollouts)
        else:
            print_line("there is no rollout")
        return

    async def execute(rollouts: Rollouts) -> tuple[Rollout, Health, Sequence[Kept]]:
        current = await rollouts.get(name)
        skipped = await rollouts.kept(name) if current.phase == "rolled back" else ()
        return current, await rollouts.health(name), skipped

    current, health, skipped = _run(target, machine, execute)
    if target.json:
        unhealthy_sites = [{"site": site, "detail": detail} for site, detail in health.ill.items()]
        extra = {
            "ill": unhealthy_sites,
            "lacking": list(health.lacking),
            "drifting": list(health.drifting),
            "silent": list(health.silent),
            "restarting": list(health.restarting),
            "kept": [_skipped_key_fields(each) for each in skipped],
        }
        print_json(_rollout_fields(current) | extra)
        return
    _print_rollouts([current])
    if current.phase != "rolled back":
        _print_sites(
            "unhealthy",
            [f"{site} ({reason})" if reason else site for site, reason in health.ill.items()],
        )
        _print_sites("not yet applied", health.lacking)
        _print_sites("running another value", health.drifting)
        _print_sites("no sign of life", health.silent)
        _print_sites("restarted within the soak time", health.restarting)
    if current.phase in ACTIVE_PHASES:
        resume, rollback = f"`paxos rollout resume {name}`", f"`paxos rollout rollback {name}`"
        command = resume if current.phase == "running" else rollback
        print_line(f"if the command that drives it has exited, run {command}")
    _warn_about_skipped_keys(skipped)


@rollout.command(
    cls=CommandWithExamples, examples=[("pause a rollout", "paxos rollout pause faster")]
)
@click.argument("name")
@store_options
def pause(target: Target, *, machine: str, name: str) -> None:
    """Pause the rollout NAME until `paxos rollout resume`."""
    _print_progress(target, _run(target, machine, lambda rollouts: rollouts.pause(name)))


@rollout.command(
    cls=CommandWithExamples,
    examples=[
        ("continue after a site reported bad health", "paxos rollout resume faster"),
        ("do not wait for sites that are offline", "paxos rollout resume faster --skip"),
    ],
)
@click.argument("name")
@click.option(
    "--skip",
    is_flag=True,
    help="Start the next stage now, regardless of site reports. That stage checks all sites again.",
)
@store_options
def resume(target: Target, *, machine: str, name: str, skip: bool) -> None:
    """Resume a paused, stopped or interrupted rollout.

    If the rollout has stopped, this acknowledges the bad health that its sites report now. Sites
    that lack the change, drift or are silent get more time, but must still pass. The soak time
    of the current stage starts again.

    If a program was removed and its last report remains, run `paxos fleet --forget SITE` first. The
    programs that still run report again.
    """

    async def execute(rollouts: Rollouts) -> Rollout:
        await rollouts.resume(name, skip=skip)
        return await rollouts.drive(name, _ProgressReporter(target))

    _fail_if_stopped(_run(target, machine, execute))


@rollout.command(
    cls=CommandWithExamples,
    examples=[("restore the previous values at every site", "paxos rollout rollback faster")],
)
@click.argument("name")
@store_options
def rollback(target: Target, *, machine: str, name: str) -> None:
    """Restore the keys that the rollout NAME changed.

    Keys that did not exist before the rollout are deleted. If another client modified a key after
    the rollout wrote it, that key is listed and left unchanged. So is a key that the rollout
    deleted, once the history since then has been discarded, because someone may have created and
    deleted it again meanwhile. The history holds 10,000 revisions by default.

    A key that a later rollout has reached is skipped too, even if it has the same value. If that
    rollout superseded this one, roll it back first. For example, after a rollout from 10 to 30 and
    a hotfix to 20, the hotfix's rollback restores 30, and the rollout's then restores 10. This
    needs the history since the first change, and a previous value of at most 512 KiB.
    """

    async def execute(rollouts: Rollouts) -> tuple[Rollout, Sequence[Kept]]:
        if (await rollouts.get(name)).phase != "rolling back":
            await rollouts.rollback(name)
        result = await rollouts.drive(name, _ProgressReporter(target))
        return result, await rollouts.kept(name)

    _, skipped = _run(target, machine, execute)
    if target.json:
        for each in skipped:
            print_json(_skipped_key_fields(each))
    _warn_about_skipped_keys(skipped)


@rollout.command(
    cls=CommandWithExamples,
    examples=[("delete the record of a finished rollout", "paxos rollout forget faster")],
)
@click.argument("name")
@store_options
def forget(target: Target, *, machine: str, name: str) -> None:
    """Delete the record of the rollout NAME.

    The settings are not changed, but the rollout can no longer be rolled back.
    """
    _run(target, machine, lambda rollouts: rollouts.forget(name))
    if target.json:
        print_json({"outcome": "done", "rollout": name})
    else:
        print_line(f"deleted the record of {name}; the settings are unchanged")


# --- output --------------------------------------------------------------------------------------


def _run[T](target: Target, machine: str, execute: Callable[[Rollouts], Awaitable[T]]) -> T:
    async def with_client() -> T:
        async with open_client(target) as client:
            return await execute(Rollouts(client, machine))

    return run(with_client)


class _ProgressReporter:
    """A progress callback that prints a rollout once per stage and phase."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._last_reported: tuple[Phase, str, bool] | None = None

    def __call__(self, rollout: Rollout) -> None:
        is_stage_applied = rollout.reached >= rollout.stage.sites
        progress = rollout.phase, rollout.stage.name, is_stage_applied
        if progress != self._last_reported:
            self._last_reported = progress
            _print_progress(self._target, rollout)


def _print_progress(target: Target, rollout: Rollout) -> None:
    if target.json:
        print_json(_rollout_fields(rollout))
    elif rollout.phase == "running":
        if rollout.reached >= rollout.stage.sites:
            print_line(f"{rollout.stage.name}: {rollout.reached} of {len(rollout.sites)} sites")
    elif rollout.phase != "stopped":  # reported as an error instead
        reason = f": {rollout.why}" if rollout.why else ""
        print_line(f"{rollout.name} is {rollout.phase}{reason}")


def _fail_if_stopped(rollout: Rollout) -> None:
    """Exit with status 1 if the rollout has stopped."""
    if rollout.phase == "stopped":
        advice = (
            f"It cannot be resumed; `paxos rollout status {rollout.name}` shows how far it got."
            if rollout.why.startswith(SUPERSEDED_BY)
            else f"Undo it with `paxos rollout rollback {rollout.name}`, or continue with `resume`."
        )
        raise CommandError(Exit.REFUSED, f"{rollout.name} has stopped: {rollout.why}", advice)


def _rollout_fields(rollout: Rollout) -> dict[str, Any]:
    return {
        "rollout": rollout.name,
        "phase": rollout.phase,
        "why": rollout.why,
        "stage": rollout.stage.name,
        "stages": [{"name": each.name, "sites": each.sites} for each in rollout.stages],
        "reached": rollout.reached,
        "sites": len(rollout.sites),
        "since": rollout.since,
    }


def _print_rollouts(rollouts: Sequence[Rollout]) -> None:
    now = time.time()
    rows = [
        [
            each.name,
            StyledCell(each.phase, ERROR_STYLE) if each.phase == "stopped" else each.phase,
            each.stage.name,
            f"{each.reached} of {len(each.sites)}",
            duration_text(int(max(0.0, now - each.since)) * 1_000_000),
            each.why,
        ]
        for each in rollouts
    ]
    print_table(("rollout", "phase", "stage", "sites", "for", "why"), rows, wrap_column="why")


def _print_sites(label: str, sites: Sequence[str]) -> None:
    if sites:
        omitted_note = (
            f" and {len(sites) - LISTED_ITEMS_MAX} more" if len(sites) > LISTED_ITEMS_MAX else ""
        )
        print_line(f"{label}: {', '.join(sites[:LISTED_ITEMS_MAX])}{omitted_note}")


def _skipped_key_fields(skipped_key: Kept) -> dict[str, Any]:
    return {
        "key": skipped_key.key,
        "was": to_json_value(skipped_key.was),
        "now": to_json_value(skipped_key.now),
    }


def _warn_about_skipped_keys(skipped_keys: Sequence[Kept]) -> None:
    for each in skipped_keys[:LISTED_ITEMS_MAX]:
        current = "absent" if each.now is None else _format_value(each.now)
        previous = "absent" if each.was is None else _format_value(each.was)
        cause = "was changed since" + (", or its history is gone" if each.now is None else "")
        warn(f"{each.key} {cause}: it stays {current}, and was {previous} before the rollout")
    if len(skipped_keys) > LISTED_ITEMS_MAX:
        warn(
            f"{len(skipped_keys) - LISTED_ITEMS_MAX} more were skipped; status --json lists"
            " them all"
        )


def _format_value(value: Any) -> str:
    value = to_json_value(value)
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
    return text if len(text) <= 40 else f"{text[:40]}..."

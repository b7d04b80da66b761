"""The option ``--tier``, which selects the tests of a Makefile target.

A test's marks put it in exactly one group, and a tier runs some groups.
"Test tiers" in CONTRIBUTING.md says which mark to choose.
"""

import random
from functools import cache
from pathlib import Path

import pytest

from tests import selection
from tests.golden.wheels import CommitMissing

GROUPS_BY_TIER = {
    "fast": {"fast"},
    "ci": {"gate", "rotating"},  # of the rotating tests, only those that ``selection`` names
    "all": {"fast", "gate", "rotating", "nightly"},
    "alone": {"alone"},
}

COLLECTED = pytest.StashKey[list]()
"""All tests, including those that the tier leaves out."""


def group_of(marks):
    """Return the group of a test with these mark names."""
    for mark in ("alone", "nightly", "gate"):
        if mark in marks:
            return mark
    return "rotating" if "slow" in marks else "fast"


def group_of_item(item):
    return group_of({mark.name for mark in item.iter_markers()})


def pytest_addoption(parser):
    options = parser.getgroup("tiers")
    options.addoption("--tier", choices=list(GROUPS_BY_TIER), help="Run the tests of one tier.")
    options.addoption(
        "--share",
        type=int,
        choices=range(1, selection.SHARES + 1),
        help="With --tier=ci: the share of the rotating tests. Default: by the commit's tree.",
    )
    options.addoption(
        "--since",
        metavar="REVISION",
        help="With --tier=ci: add the tests whose subject changed since then. Default: origin.",
    )
    options.addoption(
        "--first-seed",
        type=int,
        help="Where the simulators' seeds begin. Default: random in nightly tiers, otherwise 0.",
    )


def pytest_configure(config):
    options = config.option
    names_tests = config.args and all("::" in argument for argument in config.args)
    if (options.tier or names_tests) and options.markexpr == "not nightly":
        options.markexpr = ""  # that default is for runs of whole files or folders
    if hasattr(config, "workerinput"):
        # Workers must collect the same tests, even if a file is saved while they start.
        vars(options).update(config.workerinput["choices"])
        return
    if options.tier != "ci" and (options.since or options.share):
        raise pytest.UsageError("--share and --since need --tier=ci")
    if options.since and not selection.is_known(options.since):
        raise pytest.UsageError(
            f"--since: {options.since!r} is not in this clone; fetch it, or name another"
        )
    if options.first_seed is None:
        options.first_seed = random.randrange(10**9) if options.tier in ("all", "alone") else 0
    options.changes = [[]]
    if options.tier == "ci":
        options.share = options.share or selection.share_of_commit()
        options.since, options.changes = selection.find_changes(options.since)


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node):
    options = vars(node.config.option)
    node.workerinput["choices"] = {key: options[key] for key in ("first_seed", "share", "changes")}


def pytest_report_header(config):
    options = config.option
    if options.tier == "ci":
        latest = "in the latest commits, up to one share of tests (SINCE=REVISION has no limit)"
        return [
            f"share: {options.share} of {selection.SHARES} (make slow SHARE={options.share})",
            f"changes: since {options.since}" if options.since else f"changes: {latest}",
        ]
    if options.first_seed:
        return f"first seed: {options.first_seed} (repeat with --first-seed={options.first_seed})"
    return None


@pytest.fixture(scope="session")
def first_seed(pytestconfig):
    """The seed at which a range of simulations begins, so that each night tries new ones."""
    return pytestconfig.option.first_seed


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    config.stash[COLLECTED] = list(items)
    if tier := config.option.tier:
        chosen = set(select(items, tier, config.option.share, config.option.changes))
        config.hook.pytest_deselected(items=[item for item in items if item not in chosen])
        items[:] = [item for item in items if item in chosen]
    # Start long tests first, so that no worker is idle at the end of the run.
    items.sort(key=lambda item: item.get_closest_marker("long") is None)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    """Skip a test that needs a release's commit, so that ``make test`` passes without history.

    The other tiers are the gates of a commit or a release, so there the test fails.
    """
    try:
        return (yield)
    except CommitMissing as error:
        if item.config.option.tier not in (None, "fast"):
            raise
        pytest.skip(str(error))


pytest_runtest_setup = pytest_runtest_call  # a fixture may need the commit too


def select(items, tier, share=None, changes=((),)):
    """Return the tests that one run of a tier includes."""
    chosen = [item for item in items if group_of_item(item) in GROUPS_BY_TIER[tier]]
    if tier != "ci":
        return chosen
    rotating = [item for item in chosen if group_of_item(item) == "rotating"]
    due = selection.in_share(rotating, share)
    positions = selection.changed_tests(changes, _subject_lookup(rotating), len(due))
    changed = [rotating[position] for position in positions]
    return [item for item in chosen if group_of_item(item) == "gate"] + list({*due, *changed})


def _subject_lookup(items):
    """Return a function that gives the positions of the tests for a list of changed files."""
    by_files = {}
    for position, item in enumerate(items):
        values = item.callspec.params.values() if hasattr(item, "callspec") else ()
        parameters = tuple(_relative(value) for value in values if isinstance(value, Path))
        by_files.setdefault((_relative(item.path), parameters), []).append(position)

    @cache
    def tests_for(path):
        matching = (key for key in by_files if selection.is_subject(path, *key))
        return {position for key in matching for position in by_files[key]}

    return lambda paths: set().union(*map(tests_for, paths))


def _relative(path):
    return str(path.relative_to(selection.ROOT) if path.is_relative_to(selection.ROOT) else path)

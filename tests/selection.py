"""The slow tests that one CI run adds to its fixed part: a rotating share, and changed subjects.

Both depend only on the repository, so ``make slow`` on a commit runs what CI runs on that commit.
"""

import subprocess
from functools import cache
from pathlib import Path, PurePosixPath

ROOT = Path(__file__).parents[1]

SHARES = 20
COMMITS_MAX = 50

TASKS = ("paxos/tasks", "statemachines/task_log", "statemachines/worker", "statemachines/placement")
DURABILITY = (
    "paxos/storage",
    "paxos/runtime",
    "paxos/support/directory_pin.py",
    "paxos/support/forks.py",
)

OTHER_SUBJECTS = {
    "tests/architecture": (),  # none of these rotate
    "tests/archive": ("paxos/storage", "paxos/cli/data"),
    "tests/cli/cluster": (
        *DURABILITY,
        "paxos/cluster",
        "paxos/service.py",
        "paxos/support/release.py",
    ),
    "tests/cli/task": TASKS,
    "tests/client": (
        *("paxos/core/client", "paxos/connect.py", "paxos/blocking.py", "paxos/errors.py"),
        "paxos/error_texts.py",
        *("paxos/support", "statemachines/common"),
    ),
    "tests/deploy": ("examples/deploy", "examples/shop"),
    "tests/development": (
        "paxos/peer_node.py",
        "paxos/support/refusals.py",
        "paxos/support/development_defaults.py",
    ),
    "tests/docs": (),  # each case has its page or example as a parameter
    "tests/edge": ("statemachines/edge_config", "statemachines/config_copy"),
    "tests/embedding": (
        "paxos/service.py",
        "paxos/blocking.py",
        "paxos/typed.py",
        "paxos/support/name_clash.py",
    ),
    "tests/evolution": ("paxos/replay", "statemachines/typed"),
    "tests/formation": ("paxos/peer_node.py", "jepsen_like/formation_sim"),
    "tests/fuzz": ("paxos/codec", "paxos/input", "paxos/gateway"),
    "tests/gateway": ("statemachines/edge_config",),
    "tests/golden": ("paxos/codec", "paxos/storage"),
    "tests/jepsen_like/explore": ("paxos/core/consensus", "paxos/core/serving/reads"),
    "tests/jepsen_like/live": ("paxos/runtime", "paxos/support/clocks.py"),
    "tests/jepsen_like/node_sim": ("paxos/runtime", "paxos/storage", "jepsen_like/world"),
    "tests/jepsen_like/node_sim/edges": ("jepsen_like/node_sim",),
    "tests/jepsen_like/sim": ("paxos/core", "paxos/storage", "jepsen_like/sim"),
    "tests/mutation": ("tests/mutants",),
    "tests/operations": (*DURABILITY, "paxos/cli/data"),
    "tests/paper": ("paxos/core/consensus", "paxos/roles.py"),
    "tests/policy": ("paxos/formation/variables.py", "paxos/cli/cluster/policy.py"),
    "tests/replay": ("paxos/core/serving", "statemachines/typed"),
    "tests/runtime": ("paxos/core", "paxos/net", "paxos/runtime"),  # most tests run whole nodes
    "tests/statemachines/typed": ("statemachines/typed",),  # most tests run through all layers
    "tests/suite": ("tests/forks.py", "tests/fork_server.py", "tests/namespace.py"),
    "tests/tasks": TASKS,
    "tests/terminal": ("paxos/cli",),
    "tests/transports": ("paxos/transport.py",),
    "tests/upgrade": ("paxos/codec", "paxos/net", "paxos/__init__.py"),
}
"""What the tests in a folder are about, besides the source folder of the same name."""


@cache
def source_folder(folder):
    """Return the source that a folder of tests is named after, such as ``paxos/net``, or None."""
    for named in (PurePosixPath(folder), *PurePosixPath(folder).parents[:-2]):
        below_tests = named.relative_to("tests")
        for source in (f"paxos/{below_tests}", str(below_tests)):
            if (ROOT / source).is_dir() and source != "docs":
                return source
    return None


def is_subject(path, test_file, parameters=()):
    """Return whether a change of the file ``path`` calls for a test.

    Args:
        path: A file, from the root of the repository.
        test_file: The test's file, likewise.
        parameters: Files that are parameters of the test, such as a page of the manual.
    """
    folder = test_file.rpartition("/")[0]
    if path == test_file or path in parameters:
        return True
    return is_support_module(path, folder) or is_within(path, subjects_of(folder))


def is_support_module(path, folder):
    """Return whether a file is no test, and is in that folder or in a parent below ``tests``."""
    parent, _, name = path.rpartition("/")
    return "/" in parent and is_within(folder, (parent,)) and not name.startswith("test_")


@cache
def subjects_of(folder):
    """Return the files and folders that the tests in a folder are about."""
    subjects = [source_folder(folder)]
    for named, others in OTHER_SUBJECTS.items():
        if is_within(folder, (named,)):
            subjects += others
    return tuple(subject for subject in subjects if subject)


def is_within(path, places):
    """Return whether a path is one of a tuple of files and folders, or is below one."""
    return path.startswith(places) and any(f"{path}/".startswith(f"{each}/") for each in places)


def share_of_commit(root=ROOT):
    """Return a share from 1 to ``SHARES``. It follows the tree, which a rebase may not change."""
    if not (root / ".git").exists():
        return 1  # a source distribution
    # If git cannot read the clone, fail: every commit would get the same tests.
    tree = subprocess.check_output(["git", "rev-parse", "HEAD^{tree}"], cwd=root)
    return int(tree, 16) % SHARES + 1


def in_share(tests, share):
    """Return one share. Neighbors take similar time, so dealing them out balances the shares."""
    return tests[share - 1 :: SHARES]


def is_known(revision, root=ROOT):
    """Return whether the revision has history in common with this commit."""
    return bool(_git(root, "merge-base", "HEAD", revision))


def find_changes(since=None, root=ROOT):
    """Return the revision that changes count from, and lists of changed files.

    The default revision is the remote's main branch, and there is one list. But a fresh clone
    equals that branch, so nothing says where the submitted commits begin. The revision is then
    None, and the lists are the changes of the last commit, of the last two, and so on.
    """
    head = _git(root, "rev-parse", "HEAD")
    for revision in [since] if since else ["origin/HEAD", "origin/main", "@{upstream}"]:
        if base := _git(root, "merge-base", "HEAD", revision):
            if since or base != head:
                return revision, [_changed_files(root, base[0])]
            break
    earlier = _git(root, "rev-list", "--first-parent", f"--max-count={COMMITS_MAX}", "HEAD~1")
    return None, [_changed_files(root, commit) for commit in earlier or ["HEAD"]]


def changed_tests(changes, tests_for, limit):
    """Return all tests for the first list of changes, and those for later lists up to ``limit``.

    Args:
        changes: The lists from ``find_changes``.
        tests_for: Returns the set of tests for a list of changed files. They must be sortable.
        limit: A number of tests.
    """
    found = tests_for(changes[0])
    for files in changes[1:]:
        more = tests_for(files) - found
        if len(found) + len(more) > limit:
            return found | _spread(sorted(more), limit - len(found))
        found |= more
    return found


def _spread(tests, count):
    """Return ``count`` of the tests, at even distances."""
    return {tests[number * len(tests) // count] for number in range(count if tests else 0)}


def _changed_files(root, revision):
    untracked = _git(root, "ls-files", "--others", "--exclude-standard")
    return _git(root, "diff", "--name-only", "--no-renames", revision, "--") + untracked


def _git(root, *arguments):
    """Return the lines that git prints. There are none without a clone or the revision."""
    command = ["git", "-c", "core.quotePath=false", *arguments]
    done = subprocess.run(command, cwd=root, capture_output=True, text=True)
    return done.stdout.splitlines() if done.returncode == 0 else []

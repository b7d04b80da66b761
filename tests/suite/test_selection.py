"""Which of the rotating tests a commit gets."""

import subprocess

import pytest

from tests import selection
from tests.selection import ROOT, SHARES


class Repository:
    def __init__(self, root):
        self.root = root

    def git(self, *arguments):
        author = ["-c", "user.name=tests", "-c", "user.email=tests@example.org"]
        command = ["git", *author, "-c", "commit.gpgsign=false", *arguments]
        subprocess.run(command, cwd=self.root, check=True, capture_output=True)

    def commit(self, *names):
        for name in names:
            (self.root / name).write_text(name)
        self.git("add", "--all")
        self.git("commit", "--allow-empty", "--message", "change")

    def changed(self, limit, since=None):
        """Return the changed files, as if each had one test."""
        _, changes = selection.find_changes(since, self.root)
        return selection.changed_tests(changes, set, limit)


@pytest.fixture
def clone(tmp_path):
    """A fresh clone whose commits added a, then b, c and d, then e, then f and g."""
    origin = Repository(tmp_path / "origin")
    origin.root.mkdir()
    origin.git("init")
    for names in ("a", "bcd", "e", "fg"):
        origin.commit(*names)
    origin.git("clone", ".", "../clone")
    return Repository(tmp_path / "clone")


@pytest.mark.parametrize(("limit", "names"), [(0, "fg"), (3, "efg"), (5, "bcefg"), (6, "bcdefg")])
def test_fresh_clone_takes_the_last_commit_and_earlier_ones_up_to_the_limit(clone, limit, names):
    assert clone.changed(limit) == set(names)


@pytest.mark.parametrize("branch", ["main", "new", "pushed", "detached"])
def test_branch_takes_everything_since_the_remote_main_without_a_limit(clone, branch):
    if branch != "main":
        clone.git("switch", *(["--detach"] if branch == "detached" else ["--create", branch]))
    clone.commit("h", "ï")
    if branch == "pushed":
        clone.git("push", "--set-upstream", "origin", branch)
    clone.commit("j")
    (clone.root / "a").write_text("edited")
    (clone.root / "untracked").touch()
    assert clone.changed(limit=1) == {"h", "ï", "j", "a", "untracked"}


def test_named_revision_has_no_limit(clone):
    assert clone.changed(limit=1, since="HEAD~3") == set("bcdefg")
    assert clone.changed(limit=9, since="HEAD") == set()
    assert selection.is_known("HEAD~3", clone.root)
    assert not selection.is_known("mian", clone.root)


def test_share_follows_the_tree_and_not_the_commit(clone):
    before = selection.share_of_commit(clone.root)
    clone.commit()
    assert selection.share_of_commit(clone.root) == before
    shares = set()
    for name in "hijkl":
        clone.commit(name)
        shares.add(selection.share_of_commit(clone.root))
    assert len(shares) > 1


def test_source_distribution_without_git_has_a_share_and_no_changes(tmp_path):
    assert selection.share_of_commit(tmp_path) == 1
    assert Repository(tmp_path).changed(limit=9) == set()


def test_shares_hold_each_test_once():
    tests = list(range(137))
    dealt = [test for share in range(1, SHARES + 1) for test in selection.in_share(tests, share)]
    assert sorted(dealt) == tests


@pytest.mark.parametrize(
    ("path", "test_file", "expected"),
    [
        ("paxos/archive/uploader.py", "tests/archive/test_live.py", True),
        ("paxos/archive/uploader.py", "tests/gateway/test_locks.py", False),
        ("transports/tcp.py", "tests/transports/test_tls.py", True),
        ("paxos/core/replica.py", "tests/jepsen_like/sim/test_simulation.py", True),
        ("paxos/cli/task/node.py", "tests/cli/task/test_command.py", True),
        ("paxos/cli/task/node.py", "tests/cli/config/test_command.py", False),
        ("tests/archive/test_live.py", "tests/archive/test_live.py", True),
        ("tests/archive/test_live.py", "tests/archive/test_store.py", False),
        ("tests/archive/clusters.py", "tests/archive/test_store.py", True),
        ("tests/cli/replicas.py", "tests/cli/task/test_command.py", True),
        ("tests/guarantees.md", "tests/cli/task/test_command.py", False),
        ("docs/edge/sites.md", "tests/docs/test_pages.py", False),
    ],
)
def test_subject_is_the_source_folder_the_test_and_its_support(path, test_file, expected):
    assert selection.is_subject(path, test_file) is expected


def test_page_is_the_subject_of_its_own_case():
    assert selection.is_subject(
        "docs/edge/sites.md", "tests/docs/test_pages.py", ("docs/edge/sites.md",)
    )


def test_every_folder_of_tests_has_a_subject_that_exists():
    folders = {str(path.parent.relative_to(ROOT)) for path in ROOT.glob("tests/**/test_*.py")}
    assert {each for each in folders if not selection.source_folder(each)} <= {
        *selection.OTHER_SUBJECTS
    }
    for folder, subjects in selection.OTHER_SUBJECTS.items():
        assert [path for path in (folder, *subjects) if not (ROOT / path).exists()] == []


def test_every_source_file_is_the_subject_of_some_tests():
    folders = {path.parent.relative_to(ROOT) for path in ROOT.glob("tests/**/test_*.py")}
    packages = ("paxos", "transports", "statemachines", "jepsen_like")
    sources = [str(path.relative_to(ROOT)) for name in packages for path in ROOT.glob(f"{name}/*")]
    assert [
        path
        for path in sources
        if not path.endswith(("__pycache__", "py.typed"))
        and not any(selection.is_subject(path, f"{folder}/test_any.py") for folder in folders)
    ] == []

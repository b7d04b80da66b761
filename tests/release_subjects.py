"""The jobs of ``make release``, each with a hash of the committed files that are its subject.

``.ci/release-jobs`` reruns a job when that hash changes. A hash, unlike a commit to compare with,
survives a rebase and works in a shallow clone. CONTRIBUTING.md states the rule's limit.
"""

import hashlib
import subprocess
from posixpath import basename, dirname

from tests import selection

SOURCE = ("paxos", "transports", "statemachines", "jepsen_like", "pyproject.toml")

CORE = ("paxos/core",)
MORE_SUBJECTS = {
    "tests/formation": CORE,
    "tests/jepsen_like/deploy_sim": CORE,
    "tests/jepsen_like/explore": CORE,
    "tests/jepsen_like/harness": (*CORE, "jepsen_like/sim", "jepsen_like/world"),
    "tests/jepsen_like/node_sim": (*CORE, "jepsen_like/node_sim"),
    "tests/jepsen_like/node_sim/edges": ("paxos/edge", "statemachines/config_copy"),
    "tests/jepsen_like/traces": (*CORE, "jepsen_like/sim", "spec"),
    "tests/mutation": (*CORE, "paxos/runtime", "jepsen_like/sim", "jepsen_like/node_sim"),
}
"""Additions to ``selection.OTHER_SUBJECTS`` that would make every CI run too long."""


def subject_of_folder(folder, files):
    """Return the files whose change calls for the tests in a folder."""
    subjects = selection.subjects_of(folder)
    for named, more in MORE_SUBJECTS.items():
        if selection.is_within(folder, (named,)):
            subjects += more
    return {
        path
        for path in files
        if selection.is_within(path, subjects)
        or path.rpartition("/")[0] == folder
        or selection.is_support_module(path, folder)
    }


def subjects_by_job(files, files_with_alone_tests):
    """Return each job's files, in the order in which the jobs run."""
    tests = [path for path in files if path.startswith("tests/") and path.endswith(".py")]
    folders = sorted({dirname(path) for path in tests if basename(path).startswith("test_")})
    by_folder = {folder: subject_of_folder(folder, files) for folder in folders}
    source = {path for path in files if selection.is_within(path, (*SOURCE, "spec"))}
    alone = {path for test in files_with_alone_tests for path in by_folder[dirname(test)]}
    return {"ci": source, "proof": source, "dist": source, "alone": alone} | by_folder


def main():
    tree = subprocess.check_output(["git", "ls-tree", "-rz", "HEAD"], text=True)
    entries = {entry.partition("\t")[2]: entry for entry in tree.split("\0") if entry}
    search = ["git", "grep", "-lF", "mark.alone", "--", ":(glob)tests/**/test_*.py"]
    alone = subprocess.check_output(search, text=True).splitlines()
    for job, files in subjects_by_job(entries, alone).items():
        listing = "\n".join(entries[path] for path in sorted(files))
        print(job, hashlib.sha256(listing.encode()).hexdigest()[:12])


if __name__ == "__main__":
    main()

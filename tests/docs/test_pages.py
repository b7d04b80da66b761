"""Every command and program in the manual runs, and prints the documented output.

CONTRIBUTING.md describes the conventions.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.docs.clean_install import CLEAN_INSTALL_PAGES, require_wheels
from tests.docs.consoles import OutputMismatch
from tests.docs.pages import ROOT, PageInvalid, output_matches, pages
from tests.docs.running import run_blocks, run_page
from tests.docs.terminals import terminal

READ_FIRST = ("README.md", "docs/start/tutorial.md")


def page_name(page: Path) -> str:
    return str(page.relative_to(ROOT))


def require_shell(shell: str) -> None:
    if shutil.which(shell) is None:
        pytest.skip(f"{shell} is not installed")


@pytest.mark.slow
@pytest.mark.parametrize(
    "page",
    [page for page in pages() if page_name(page) not in CLEAN_INSTALL_PAGES],
    ids=page_name,
)
def test_page_commands_produce_the_documented_output(page: Path, tmp_path: Path) -> None:
    run_page(page.read_text(encoding="utf-8"), tmp_path)


def typed_case(name: str, shell: str):
    marks = [pytest.mark.gate, pytest.mark.long] if name in READ_FIRST and shell == "bash" else []
    return pytest.param(ROOT / name, shell, id=f"{name}-{shell}", marks=marks)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("page", "shell"),
    [typed_case(name, shell) for shell in ("bash", "zsh") for name in CLEAN_INSTALL_PAGES],
)
def test_first_pages_run_as_written_in_an_interactive_shell(
    page: Path, shell: str, tmp_path: Path
) -> None:
    require_shell(shell)
    require_wheels()
    with terminal(tmp_path, shell, from_nothing=True) as session:
        run_blocks(page.read_text(encoding="utf-8"), session)


def install_wheel() -> str:
    """Return a page that installs this tree's wheel, and leaves the tree."""
    require_wheels()
    return in_console(
        "$ python3 -m venv ../venv && . ../venv/bin/activate",
        "$ pip wheel --quiet --no-deps --wheel-dir ../dist .",
        "$ pip install --quiet ../dist/*.whl",
        "$ mkdir ../work && cp -r examples ../work && cd ../work",
    )


@pytest.mark.nightly
@pytest.mark.parametrize(
    "install",
    [
        'pip wheel --no-deps --wheel-dir ~/dist .\n$ pip install "$(echo ~/dist/*.whl)[test]"',
        'pip install "multipaxos[test] @ git+file://localhost$PWD"',
    ],
    ids=["wheel", "git-url"],
)
def test_readme_examples_run_without_the_checkout(install: str, tmp_path: Path) -> None:
    require_wheels()
    before, after = (ROOT / "README.md").read_text(encoding="utf-8").split("pip install '.[test]'")
    with terminal(tmp_path, "bash", from_nothing=True) as session:
        run_blocks(f"{before}{install}\n$ cd .. && mv multipaxos gone{after}", session)


@pytest.mark.slow
def test_installed_wheel_restores_three_lost_disks_with_one_setting(tmp_path: Path) -> None:
    start = [
        f"$ paxos serve --data {name} --url tcp://127.0.0.1:700{port} >>serve.log 2>&1 & {name}=$!"
        for port, name in enumerate("abc", 1)
    ]
    page = in_console(
        "$ export PAXOS_PEERS=tcp://127.0.0.1:7001,tcp://127.0.0.1:7002,tcp://127.0.0.1:7003",
        "$ export PAXOS_ARCHIVE=archive",
        *start,
        "$ paxos config put greeting hello --timeout 60",
        "$ timeout 60 sh -c 'until paxos inspect archive --state config | grep hello; do :; done'",
        "$ kill -9 $a $b $c; wait $a $b $c",
        "$ rm -r a b c",
        "$ export PAXOS_RESTORE=latest",
        *start,
        "$ paxos config get greeting --timeout 60",
        "hello",
        "$ timeout 90 sh -c 'until paxos member list | grep \"any 2 of 3\"; do :; done'",
        "$ ls archive | wc -l",
        "2",
    )
    run_page(f"{install_wheel()}\n{page}", tmp_path, from_nothing=True)


@pytest.mark.nightly
def test_backup_page_finds_and_undoes_an_overdraft_from_an_installed_wheel(tmp_path: Path) -> None:
    undo = in_console(
        "$ export OLD=$(sed -n 's/^cluster = \"\\(.*\\)\"/\\1/p' a.old/cluster.toml)",
        "$ export BAD=$(paxos inspect archive/$OLD --since 1 | awk '/-> -3/ {print $2}')",
        "$ paxos restore archive/$OLD undone --replicas 1 --until $((BAD - 1))",
        "$ paxos inspect undone --state bank",
        '{"money":{"ann":42,"bob":5}}',
    )
    page = (ROOT / "docs/operate/backup.md").read_text(encoding="utf-8")
    run_page(f"{install_wheel()}\n{page}\n{undo}", tmp_path, from_nothing=True)


def in_console(*lines: str) -> str:
    """Return a page with one console block."""
    return "\n".join(["```console", *lines, "```", ""])


@pytest.mark.parametrize(
    "page",
    [
        in_console("$ echo one two", "one two"),
        in_console("$ echo one two", "one ..."),
        in_console("$ seq 9", "1", "...", "9"),
        in_console("$ mkdir here", "$ cd here", "$ pwd", ".../here"),
        in_console("$ export NAME=value", "$ echo $NAME", "value"),
        in_console("$ false", "$ echo $?", "1"),
        in_console("$ greet() { echo hello $1; }", "$ greet you", "hello you"),
        in_console("$ echo a \\", "  b", "a b"),
        in_console("$ echo said at the end &", "said at the end"),
        in_console("$ tail -f /dev/null & job=$!", "$ kill $job"),
        in_console("$ NAME=value printenv NAME &", "value"),
        in_console(
            "$ tail -f /dev/null & a=$!", "$ kill $a; wait $a", "$ kill $a", "$ echo $?", "1"
        ),
        in_console("$ make check test  # both", "$ echo done"),
        in_console("$ echo on 7002", "on 7002"),
        "<!-- setup: touch made -->\n" + in_console("$ ls made", "made"),
        "<!-- not run: it would fail -->\n" + in_console("$ false"),
        "- in a list\n\n  ```console\n  $ echo a\n  a\n  ```\n",
        "```python\nprint(1 + 1)\n```\n",
        "<!-- save: f -->\n```text\na\nb\n```\n"
        "<!-- edit: f -->\n```diff\n-a\n+c\n@@\n b\n+d\n```\n"
        + in_console("$ cat f", "c", "b", "d"),
        "```toml\nalpha = 1\n```\n",
        '```json\n{"a": 1}\n```\n',
        "<!-- file: Makefile -->\n```text\n.PHONY: help\n```\n",
    ],
)
def test_page_with_matching_output_passes(page: str, tmp_path: Path) -> None:
    run_page(page, tmp_path)


@pytest.mark.parametrize(
    "page",
    [
        in_console("$ echo one", "two"),
        in_console("$ echo one", "one", "two"),
        in_console("$ false"),
        in_console("$ no-such-command"),
        in_console("$ echo one &", "two"),
        in_console("$ make no-such-goal"),
        "```python\nraise SystemExit(3)\n```\n",
        "<!-- file: Makefile -->\n```text\nno such line\n```\n",
        "<!-- file: Makefile -->\n<!-- save: f -->\n```text\nno such line\n```\n",
    ],
)
def test_page_with_a_failing_command_or_wrong_output_fails(page: str, tmp_path: Path) -> None:
    with pytest.raises(OutputMismatch):
        run_page(page, tmp_path)


@pytest.mark.parametrize(
    "page",
    [
        "```\nno language\n```\n",
        "```console\n$ echo not closed\n",
        "```bash\nls\n```\n",
        "<!-- skip: because -->\n",
        "<!-- save: f -->\n```text\na\n```\n<!-- edit: f -->\n```diff\n-b\n```\n",
        "<!-- save: f -->\n```text\na\na\n```\n<!-- edit: f -->\n```diff\n-a\n```\n",
        "<!-- not run: in front of nothing -->\n\ntext\n",
        in_console("output in front of a command"),
    ],
)
def test_malformed_page_is_rejected(page: str, tmp_path: Path) -> None:
    with pytest.raises(PageInvalid):
        run_page(page, tmp_path)


@pytest.mark.parametrize("shell", ["bash", "zsh"])
def test_interactive_shell_keeps_its_state_and_hides_job_notices(
    shell: str, tmp_path: Path
) -> None:
    require_shell(shell)
    page = in_console(
        "$ tail -f /dev/null & job=$!",
        "$ kill $job; wait $job; echo ended \\",
        "  on 7001",
        "...",
        "ended on 7001",
        "$ true & echo started",
        "started",
        "$ false",
        "$ echo $?",
        "1",
    )
    with terminal(tmp_path, shell) as session:
        run_blocks(page, session)


@pytest.mark.parametrize(
    ("shell", "lines"),
    [
        ("bash", ["$ false"]),
        ("bash", ["$ echo one", "two"]),
        ("bash", ['$ echo "hello!world"']),
        ("zsh", ['$ echo "hello!world"']),
        ("zsh", ["$ echo one # a comment", "one"]),
        ("zsh", ["$ true # it's a comment"]),
        ("zsh", ["$ echo localhost/stock?count=1"]),
        ("zsh", ["$ words='a b'; printf '%s\\n' $words", "a", "b"]),
    ],
)
def test_command_that_breaks_in_an_interactive_shell_fails(
    shell: str, lines: list[str], tmp_path: Path
) -> None:
    require_shell(shell)
    with terminal(tmp_path, shell) as session, pytest.raises(OutputMismatch):
        run_blocks(in_console(*lines), session)


@pytest.mark.parametrize(
    ("shown", "printed", "same"),
    [
        (("a",), "a\n", True),
        (("a",), "a  \n", True),
        (("a", "..."), "a\n", True),
        (("...", "c"), "a\nb\nc\n", True),
        (("a...c",), "abc\n", True),
        (("a...c",), "a\nc\n", False),
        (("a.c",), "abc\n", False),
        (("a",), "a\nb\n", False),
    ],
)
def test_ellipsis_in_expected_output_is_a_wildcard(
    shown: tuple[str, ...], printed: str, *, same: bool
) -> None:
    assert output_matches(shown, printed) is same

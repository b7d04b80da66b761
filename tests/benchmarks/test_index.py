"""benchmarks/README.md agrees with the programs, the Makefile and the performance page."""

import re
from pkgutil import iter_modules

from benchmarks.peers.page import PAGE_NAME, ROOT

DIRECTORY = ROOT / "benchmarks"
INDEX = (DIRECTORY / "README.md").read_text(encoding="utf-8")
PUBLISHED, OTHERS = (
    set(re.findall(r"^\| `(\w+)` \|", part, re.MULTILINE))
    for part in INDEX.split("## Other programs")
)
PROGRAMS = PUBLISHED | OTHERS


def test_every_top_level_module_is_a_program_in_the_index() -> None:
    modules = {each.name: each.ispkg for each in iter_modules([str(DIRECTORY)])}
    assert modules.keys() - {"support", "workers"} == PROGRAMS
    for name in PROGRAMS:
        path = DIRECTORY / (f"{name}/__main__.py" if modules[name] else f"{name}.py")
        assert 'if __name__ == "__main__":' in path.read_text(encoding="utf-8"), name


def test_index_says_which_programs_make_bench_runs() -> None:
    run = re.findall(r"-m benchmarks\.(\w+)", (ROOT / "Makefile").read_text(encoding="utf-8"))
    assert set(run) == PUBLISHED


def test_linked_sections_exist() -> None:
    titles = re.findall(r"^#+ (.+)", (ROOT / PAGE_NAME).read_text(encoding="utf-8"), re.MULTILINE)
    anchors = {re.sub(r"[^\w-]", "", title.lower().replace(" ", "-")) for title in titles}
    assert set(re.findall(r"performance\.md#([\w-]+)", INDEX)) - anchors == set()

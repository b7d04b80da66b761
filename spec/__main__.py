"""The checks of ``make proof``. They need the Python that has Ivy; see ``.ci/proof``.

1. Ivy proves each specification.
2. An execution uses every action, and satisfies the axioms and the invariants.
3. Without any one rule, the proof fails. For some rules, an execution then violates a theorem.
4. The simulator's translation is that of the specification.
"""

from __future__ import annotations

import os
import re
import runpy
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from spec.cpu_limit import Killed, run_python
from spec.rules import SPECIFICATIONS, rules_in, translation_of
from spec.scenarios import COUNTEREXAMPLES, RUNS
from spec.translate import translate, translate_for_traces

THEOREMS = {
    "agreement",
    "same_configuration",
    "fresh_reads",
    "one_history",
    "majorities_never_split",
}

IVY_CPU_TIME_S = 240
"""The obligations are decidable, so this only ends a solver that has become very slow."""

# The package around this file needs a newer Python.
SUPPORT = runpy.run_path(str(translation_of(SPECIFICATIONS[0]).with_name("relation.py")))

_EXPORT = re.compile(r"^export action (\w+)", re.MULTILINE)


def run_ivy(path: Path, *options: str) -> tuple[str, list[str]]:
    """Return Ivy's output, and the invariants that it finds not to be inductive."""
    program = "from ivy import ivy_check; ivy_check.main()"
    try:
        output = run_python(program, [*options, path.name], path.parent, IVY_CPU_TIME_S)
    except Killed as error:
        sys.exit(f"NOT PROVED: {path.name}: Ivy {error}")
    return output, list(dict.fromkeys(re.findall(r"(\w+) \.\.\. FAIL", output)))


def prove(path: Path) -> None:
    if re.search(r"^[^#]*\bassume\b", path.read_text(), re.MULTILINE):
        sys.exit(f"{path.name} has an `assume`: state it as an axiom, or as a rule")
    output, failures = run_ivy(path)
    if failures or output.split()[-1:] != ["OK"]:
        cause = f"an action can break {', '.join(failures)}" if failures else output[-2000:]
        command = f"cd spec && {Path(sys.executable).with_name('ivy_check')} trace=true {path.name}"
        sys.exit(f"NOT PROVED: {path.name}: {cause}\nfor a counterexample, run: {command}")
    print(f"{path.name}: proved, with {output.count('... PASS')} obligations")


def load(path: Path) -> Any:
    """Return the class for a specification, with the state and the invariants of its proof."""
    namespace = {**SUPPORT, "Any": Any}
    exec(translate(path, with_proof=True), namespace)
    return namespace["Specification"]


def require_invariants(specification: Any) -> None:
    if failures := specification.false_conjs():
        sys.exit(f"an execution violates {', '.join(failures)}: is the model or translation wrong?")


def check_reachability(path: Path, intact: Any) -> None:
    make_run, scenario = RUNS[path.stem]
    run = make_run(intact, require_invariants)
    if failures := run.spec.false_axioms():
        sys.exit(f"the model of {path.name} violates the axioms {', '.join(failures)}")
    if not scenario(run):
        sys.exit(f"`{scenario.__name__}` does not reach its goal")
    if unused := set(_EXPORT.findall(path.read_text())) - run.used_actions:
        sys.exit(f"`{scenario.__name__}` does not use {', '.join(sorted(unused))}")
    print(f"  one execution uses all {len(run.used_actions)} actions. {scenario.__doc__}")


def write_without(path: Path, rule: str, directory: Path) -> tuple[Path, list[str]]:
    """Write a specification without a rule. Return it, and Ivy's options for its action."""
    lines, index = path.read_text().splitlines(), rules_in(path)[rule]
    weakened = directory / f"{rule}.ivy"
    weakened.write_text("\n".join([*lines[:index], "", *lines[index + 1 :], ""]))
    block = next(each for each in reversed(lines[: index + 1]) if each[:1].isalpha())
    return weakened, [f"action={name}" for name in _EXPORT.findall(block)]


def violated_theorem(path: Path, rule: str, intact: Any, weakened: Path) -> str:
    make_run, scenario = RUNS[path.stem][0], COUNTEREXAMPLES[rule]
    try:
        scenario(make_run(intact, lambda _: None))
    except SUPPORT["Refused"]:
        scenario(run := make_run(load(weakened), lambda _: None))
    else:
        sys.exit(f"{path.name} allows the counterexample of `{rule}`")
    theorems = sorted(THEOREMS.intersection(run.spec.false_conjs()))
    return (
        str(theorems[0]) if theorems else sys.exit(f"the execution of `{rule}` breaks no theorem")
    )


def check_rules(path: Path, intact: Any) -> None:
    rules = list(rules_in(path))
    with TemporaryDirectory() as directory, ThreadPoolExecutor(os.cpu_count()) as pool:
        variants = [write_without(path, rule, Path(directory)) for rule in rules]
        results = pool.map(lambda each: run_ivy(each[0], *each[1]), variants)
        for rule, (weakened, _), (output, failures) in zip(rules, variants, results, strict=True):
            if not failures:
                sys.exit(f"the proof does not need `{rule}`, or did not run:\n{output[-500:]}")
            verdict = f"the proof of `{failures[0]}` fails"
            if rule in COUNTEREXAMPLES:
                verdict = (
                    f"an execution violates `{violated_theorem(path, rule, intact, weakened)}`"
                )
            print(f"  without `{rule}`, {verdict}")


def update_translation(path: Path) -> bool:
    """Write the simulator's translation, and return whether it has changed."""
    target, text = translation_of(path), translate_for_traces(path)
    if target.exists() and target.read_text() == text:
        return False
    target.write_text(text)
    return True


def main() -> None:
    started_at = time.monotonic()
    rules = [rule for path in SPECIFICATIONS for rule in rules_in(path)]
    text = "".join(path.read_text() for path in SPECIFICATIONS)
    if missing := sorted(name for name in THEOREMS if f"\ninvariant [{name}]" not in text):
        sys.exit(f"no specification states the theorems {', '.join(missing)}")
    for path in SPECIFICATIONS:
        prove(path)
    if unknown := COUNTEREXAMPLES.keys() - set(rules):
        sys.exit(f"no specification has the rules {', '.join(sorted(unknown))}")
    for path in SPECIFICATIONS:
        print(f"{path.name}: not vacuous, and every rule is needed")
        intact = load(path)
        check_reachability(path, intact)
        check_rules(path, intact)
    if changed := [
        translation_of(path).name for path in SPECIFICATIONS if update_translation(path)
    ]:
        sys.exit(f"proved, but jepsen_like/traces was outdated: commit {' and '.join(changed)}")
    seconds = time.monotonic() - started_at
    print(f"proved {len(THEOREMS)} theorems, which need all {len(rules)} rules, in {seconds:.0f} s")


if __name__ == "__main__":
    main()

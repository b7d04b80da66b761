"""The verdict and the coverage of a life-cycle run."""

from jepsen_like.life.results import Finding, Life, Results
from jepsen_like.report.facts import Band

PAIRS = [("a", "b"), ("b", "c"), ("c", "a")]


def life(completed, started="", findings=(), sales=1):
    bands = [Band(event, "life", 0, 1, 1) for event in completed]
    return Life("life", 1, [*completed, *started], bands, list(findings), sales)


def test_pair_is_covered_only_if_one_life_completed_both_events_in_a_row():
    results = Results([life("ab", started="c"), life("cxa")], PAIRS, PAIRS)
    assert results.to_json()["pairs"] == {"total": 3, "covered": PAIRS[:1], "missing": PAIRS[1:]}
    assert results.judge()[0] == "unknown"


def test_verdict_is_yes_only_for_a_complete_run():
    assert Results([life("abca")], PAIRS, PAIRS).judge()[0] == "yes"
    assert Results([life("abca")], PAIRS, is_interrupted=True).judge()[0] == "unknown"
    assert Results([life("abca", sales=0)], PAIRS, PAIRS).judge()[0] == "unknown"
    assert Results([], PAIRS).judge()[0] == "unknown"


def test_finding_decides_the_verdict_and_is_marked_in_the_report():
    results = Results([life("ab", findings=[Finding("lost", "sale 7", "ab", 2)])], PAIRS, PAIRS)
    assert results.judge() == ("no", "lost")
    assert [step.text for step in results.to_report([], "").story if step.wrong] == ["lost: sale 7"]

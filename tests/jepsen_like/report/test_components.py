"""The parts of a report one by one: operations, values, windows, messages, traces, quantiles."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jepsen_like.history import Entry
from jepsen_like.report import escape as escaping
from jepsen_like.report import keys, operations, page_data, plots, trace, views
from jepsen_like.report.counterexample import layout_timeline
from jepsen_like.report.diagram import layout_diagram
from jepsen_like.report.facts import Arrow, Band, Step
from jepsen_like.report.operations import NS_PER_SECOND, Operation, counts, pair_entries
from jepsen_like.report.quantiles import quantile
from tests.jepsen_like.report.example_runs import failing_run, good_run

# --- operations ----------------------------------------------------------------------------------


def test_operation_without_a_response_counts_as_indeterminate() -> None:
    history = [Entry(0, "invoke", "read", "a", None, 1), Entry(1, "invoke", "read", "a", None, 2)]
    history.append(Entry(1, "ok", "read", "a", 7, 3))
    assert counts(history) == {"operations": 2, "ok": 1, "fail": 0, "info": 1}
    unanswered, answered = pair_entries(history).operations
    assert (unanswered.outcome, unanswered.stop, unanswered.known_completion_index) == (
        "info",
        None,
        None,
    )
    assert (answered.result, answered.latency, answered.known_completion_index) == (7, 1, 2)


def test_unmatched_entries_are_counted_and_skipped() -> None:
    history = [
        Entry(0, "ok", "read", None, 1, 1),
        Entry(1, "invoke", "read", None, None, 2),
        Entry(1, "invoke", "read", None, None, 3),
        Entry(1, "ok", "read", None, None, 4),
    ]
    paired = pair_entries(history)
    assert paired.unmatched_count == 2
    assert [each.outcome for each in paired.operations] == ["info", "ok"]


def test_faults_and_phases_are_read_from_nemesis_entries() -> None:
    facts = good_run(200)
    found = operations.extract_faults(facts.history)
    assert [(each.kind, each.target, each.effects) for each in found] == [
        (each.kind, each.target, each.effects) for each in facts.bands
    ]
    assert all(
        abs(a.start_s - b.start_s) < 1e-6 and abs(a.stop_s - b.stop_s) < 1e-6
        for a, b in zip(found, facts.bands, strict=True)
    )
    assert [each.name for each in operations.extract_phases(facts.history)] == [
        each.name for each in facts.phases
    ]


def test_fault_that_never_ends_lasts_as_long_as_the_history() -> None:
    history = [
        Entry("nemesis", "info", "kill", None, {"target": "n1"}, NS_PER_SECOND),
        Entry(0, "invoke", "read", None, None, 5 * NS_PER_SECOND),
    ]
    assert operations.extract_faults(history) == [Band("kill", "n1", 1.0, 5.0, 0)]


# --- values --------------------------------------------------------------------------------------


def _operation(f: str, value: object, answer: object = None, outcome: str = "ok") -> Operation:
    history = [Entry(0, "invoke", f, None, value, 1)]
    history.append(Entry(0, outcome, f, None, answer, 2, None))  # type: ignore[arg-type]
    return pair_entries(history).operations[0]


def test_labels_show_argument_and_result() -> None:
    assert escaping.label(_operation("read", None, None)) == "read → null"
    assert escaping.label(_operation("read", None, 4)) == "read → 4"
    assert escaping.label(_operation("write", 3, 3)) == "write 3"
    assert escaping.label(_operation("write", 3, None)) == "write 3"
    assert escaping.label(_operation("cas", [1, 2], [1, 2], "fail")) == "cas [1,2]"
    assert escaping.label(_operation("append", 5, [1, 5])) == "append 5 → [1,5]"


def test_long_lists_are_truncated_in_the_middle() -> None:
    text = escaping.format_value(list(range(100_000)), 40)
    assert len(text) == 40
    assert text.startswith("[0,1,2,")
    assert text.endswith(",99998,99999]")


def test_invisible_and_bidi_control_characters_are_escaped() -> None:
    assert escaping.escape_text("a\u202eb\x00c\ud800") == "a\\u202eb\\x00c\\ud800"
    assert escaping.escape_text("é 漢 ✓") == "é 漢 ✓"


def test_quantile_uses_the_nearest_rank_method() -> None:
    assert quantile([1, 2, 3, 4], 0.5) == 2
    assert quantile([1, 2, 3, 4], 0.51) == 3
    assert quantile([1], 0.01) == 1
    assert quantile([1, 2], 1.0) == 2


# --- keys ----------------------------------------------------------------------------------------


def test_keys_are_sorted_by_violation_and_then_by_unknown_outcomes() -> None:
    facts = failing_run(2_000)
    index = keys.group_by_key(pair_entries(facts.history).operations, facts.impossible)
    assert {index[0].name} == set(facts.impossible)
    assert index[0].violation is not None
    unknown = [key.counts["info"] for key in index[1:]]
    assert unknown == sorted(unknown, reverse=True)
    assert sum(key.counts["operations"] for key in index) == 2_000


def test_packed_operations_round_trip() -> None:
    facts = good_run(300)
    index = keys.group_by_key(pair_entries(facts.history).operations, {})
    data = json.loads(page_data.pack(index))
    for key, row in zip(index, data["keys"], strict=True):
        starts, columns = 0, row[8]
        for number, operation in enumerate(key.operations):
            starts += columns[0][number]
            assert starts == round(operation.start / 1000)
            assert data["texts"][columns[3][number]] == operation.f
            assert page_data.OUTCOMES[columns[4][number]] == operation.outcome
            begun = columns[7][number]
            if operation.known_completion_index is None:
                assert begun == -1
                continue
            within = [
                each.invocation_index < operation.known_completion_index
                for each in key.operations[number + 1 :]
            ]
            assert sum(within) == begun


def test_errors_that_differ_only_in_numbers_are_merged_above_the_limit() -> None:
    history: list[Entry] = []
    for number in range(30):
        history.append(Entry(number, "invoke", "read", None, None, number))
        error = f"port {number} is closed" if number < 25 else "overloaded"
        history.append(Entry(number, "fail", "read", None, None, number, error))
    asked = pair_entries(history).operations
    assert keys.count_errors(asked, 20) == [
        ("port # is closed", "fail", 25),
        ("overloaded", "fail", 5),
    ]
    assert len(keys.count_errors(asked, 26)) == 26


# --- the window ----------------------------------------------------------------------------------


def test_timeline_bars_overlap_only_for_concurrent_operations() -> None:
    facts = failing_run(3_000, keys=1, seconds=3)
    index = keys.group_by_key(pair_entries(facts.history).operations, facts.impossible)
    window = layout_timeline(index[0], (), facts.bands)
    assert window is not None
    compared = 0
    for one in window.bars:
        for other in window.bars:
            first, second = one.operation, other.operation
            apart = (
                first.known_completion_index is not None
                and first.known_completion_index < second.invocation_index
            )
            assert apart == (one.x + one.width < other.x + 0.001)
            compared += not apart and one is not other
    assert compared > 50


def test_counterexample_relates_each_operation_to_the_violation() -> None:
    history = [
        Entry(0, "invoke", "write", None, 1, 0),
        Entry(0, "ok", "write", None, 1, 1),
        Entry(1, "invoke", "write", None, 2, 2),
        Entry(1, "info", "write", None, 2, 3, "timeout"),
        Entry(2, "invoke", "write", None, 3, 4),
        Entry(3, "invoke", "read", None, None, 5),
        Entry(2, "ok", "write", None, 3, 6),
        Entry(3, "ok", "read", None, 9, 7),
        Entry(4, "invoke", "read", None, None, 8),
    ]
    index = keys.group_by_key(pair_entries(history).operations, {None: 7})
    window = layout_timeline(index[0], (), ())
    assert window is not None
    assert [each.relation for each in window.rows] == [
        "before",
        "open",
        "overlaps",
        "this",
        "after",
    ]
    assert window.origin == "No operation wrote 9."
    assert [bar.open for bar in window.bars] == [False, True, False, False, True]


def test_counterexample_counts_the_operations_that_it_omits() -> None:
    facts = failing_run(2_000, keys=1)
    index = keys.group_by_key(pair_entries(facts.history).operations, facts.impossible)
    window = layout_timeline(index[0], (), ())
    assert window is not None
    assert len(window.rows) + sum(window.omitted.values()) == 2_000
    assert window.omitted["before"] > 500


# --- messages ------------------------------------------------------------------------------------


def test_diagram_keeps_the_messages_before_the_violation() -> None:
    arrows = [Arrow(time, time + 0.5, "n1", "n2", f"Accept({time})") for time in range(1_000)]
    diagram = layout_diagram(arrows, [Step(500.7, "n2", "decides wrongly", wrong=True)])
    assert diagram is not None
    texts = [flight.text for flight in diagram.flights]
    assert "Accept(500)" in texts
    assert "Accept(501)" in texts
    assert "Accept(100)" not in texts
    assert diagram.left_out == 1_000 - len(texts)
    assert [note.wrong for note in diagram.notes] == [True]


def test_diagram_draws_events_in_chronological_order() -> None:
    arrows = [
        Arrow(1.0, 1.5, "n1", "n2", "Prepare"),
        Arrow(1.2, 1.3, "c1", "n1", "Submit"),
        Arrow(1.5, None, "n2", "n1", "Promise"),
    ]
    diagram = layout_diagram(arrows, [])
    assert diagram is not None
    prepare, submit, promise = diagram.flights
    assert prepare.y < submit.y < submit.to_y < prepare.to_y < promise.y
    assert [name for name, _ in diagram.lanes] == ["n1", "n2", "c1"]
    assert promise.fate == "lost"


def test_diagram_renders_with_only_right_to_left_messages() -> None:
    diagram = layout_diagram([Arrow(1.0, 2.0, "n2", "n1", "Promise")], [])
    assert diagram is not None
    assert not diagram.flights[0].points_right


values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=8),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=3), inner),
    max_leaves=6,
)
entries = st.builds(
    Entry,
    process=st.integers(0, 3) | st.just("nemesis"),
    type=st.sampled_from(["invoke", "ok", "fail", "info"]),
    f=st.sampled_from(["read", "write", "cas", "phase", "kill", "heal-kill"]) | st.text(max_size=8),
    key=st.none() | st.text(max_size=4),
    value=values,
    time=st.integers(),
    error=st.none() | st.text(max_size=8),
)


@pytest.mark.slow
@given(st.lists(entries, max_size=30), st.data())
def test_arbitrary_history_can_be_rendered(history: list[Entry], data: st.DataObject) -> None:
    operations.extract_faults(history)
    operations.extract_phases(history)
    paired = pair_entries(history)
    positions = st.integers(0, max(0, len(history) - 1))
    impossible = {entry.key: data.draw(positions) for entry in history[:3]}
    index = keys.group_by_key(paired.operations, impossible)
    keys.stats_by_operation(paired.operations)
    packed = json.loads(page_data.pack(index))
    assert sum(row[1] for row in packed["keys"]) == len(paired.operations)
    for key in index:
        window = layout_timeline(
            key, data.draw(st.lists(positions, max_size=3)), operations.extract_faults(history)
        )
        if window is not None:
            views.timeline_view(window, paired.has_timestamps)
            assert all(bar.width > 0 for bar in window.bars)


TRACE = """\
   0.000000 seed 5: Plan(nodes=2)
   0.000000 n1 starts life 1 with 0 records
   0.010000 c1 . connect n2
   0.011000 c1 | connected n2
   0.012000 c1 . -> Submit(s1 1 registers)
   0.012100 c1 . connect n1
   0.012200 c1 | connected n1
   0.012300 c1 . -> Submit(s1 1 registers)
   0.012400 c1 . -> Read(#1 local registers)
   0.013000 n2 | Submitted(1)
   0.013000 n1 | Submitted(1)
   0.013100 n1 | c9 -> Read(#1 local registers)
   0.014000 n1 . persist [issued 1.1] then [-> n2 Prepare(1.1 after=0)]
   0.014000 n1 . -> n1 Prepare(1.1 after=0)
   0.014000 n1 . -> n2 Prepare(1.1 after=0)
   0.015000 n2 | n1 -> Prepare(1.1 after=0)
   0.016000 n1 . -> n2 Heartbeat(#1 leads=1.1 decided=0)
   0.020000 n1 . -> n2 Accept(1.1 1=noop)
   0.080000 n2 crashes, 1 records in doubt
   0.090000 n1 . -> n2 Accept(1.1 1=noop)
   0.091000 n2 | n1 -> Accept(1.1 1=noop)
   0.092000 n1 . -> c9 Results(s1 1:done)
   0.093000 c1 | <- Results(s1 1:done)
   0.093000 n1 . -> c9 ReadAnswer(#1 done slot=1)
   0.093000 VIOLATION I1 two values were chosen
"""


def test_trace_parser_marks_messages_as_delivered_lost_or_in_flight() -> None:
    arrows = trace.read(TRACE.splitlines()).arrows
    told = [
        (each.sender, each.to, each.text.partition("(")[0], each.received_s, each.in_flight)
        for each in arrows
    ]
    assert told == [
        ("c1", "n2", "Submit", None, False),
        ("c1", "n1", "Submit", 0.013, False),
        ("c1", "n1", "Read", 0.0131, False),
        ("n1", "n2", "Prepare", 0.015, False),
        ("n1", "n2", "Accept", None, False),
        ("n1", "n2", "Accept", 0.091, False),
        ("n1", "c1", "Results", 0.093, False),
        ("n1", trace.UNKNOWN_CLIENT, "ReadAnswer", None, True),
    ]


def test_trace_parser_includes_heartbeats_on_request() -> None:
    arrows = trace.read(TRACE.splitlines(), heartbeats=True).arrows
    assert sum("Heartbeat" in each.text for each in arrows) == 1


def test_trace_parser_extracts_the_key_events() -> None:
    story = trace.read(TRACE.splitlines()).steps
    assert [(step.who, step.text, step.wrong) for step in story] == [
        ("n1", "starts life 1 with 0 records", False),
        ("n1", "campaigns with ballot 1.1", False),
        ("n1", "leads with ballot 1.1", False),
        ("n2", "crashes, 1 records in doubt", False),
        ("", "I1 two values were chosen", True),
    ]
    assert trace.read(TRACE.splitlines(), last=2).steps == story[-2:]


# --- plots ---------------------------------------------------------------------------------------


def test_many_operations_are_drawn_as_a_density_plot_of_bounded_size() -> None:
    many = [
        Operation(1, "read", None, None, 1, None, "ok", n * 1_000, n * 1_000 + 999, n, n + 1)
        for n in range(20_000)
    ]
    plot = plots.draw(many, [], [])
    assert plot is not None
    assert plot.dense
    assert len(plot.svg) < 150_000


def test_plot_uses_css_variables_and_embeds_no_fault_names() -> None:
    facts = good_run(300)
    plot = plots.draw(pair_entries(facts.history).operations, facts.bands, facts.phases)
    assert plot is not None
    assert not plot.dense
    assert "var(--ok)" in plot.svg
    assert all(colour not in plot.svg for colour in plots.CSS_VARIABLES)
    assert "partition" not in plot.svg
    assert sorted(plot.lanes) == sorted({band.kind for band in facts.bands})
    assert "http" not in plot.svg

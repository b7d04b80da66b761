"""The three tables of the performance page, from the saved samples of a run."""

from __future__ import annotations

from collections.abc import Sequence

from benchmarks.peers.figures import Samples

WAIT, ELECTIONS, LOST_LOCKS = "longest wait of a small write, s", "elections", "lost locks"
FAILOVER, PAUSE, LINK = "median failover, s", "pause / duration", "rate / link"
SLOW_NODE_LOCKS = "of these, on the slow node"
NO_RECOVERY = "no recovery"
ETCD = "etcd"


def sample_name(group: str, label: str, figure: str) -> str:
    """Return the name under which a cluster's figure for a scenario is saved."""
    return f"{group}: {label}: {figure}"


def tables(samples: Samples) -> dict[tuple[str, ...], list[list[str]]]:
    """Return the rows of each table, by its heads. Our cells span all transports."""
    ours = [cluster for cluster in samples if cluster != ETCD]
    scenarios = dict.fromkeys(tuple(name.split(": ")[:2]) for name in samples[ours[0]])
    rows: dict[tuple[str, ...], list[list[str]]] = {}
    for group, label in scenarios:
        title, figures, has_etcd = _layout(group)
        heads, cells = [title], [label]
        has_timed_out = sample_name(group, label, NO_RECOVERY) in samples.get(ETCD, {})
        placeholder = NO_RECOVERY if has_timed_out else "not measured"
        for figure in figures:
            name = sample_name(group, label, figure)
            digits = 0 if figure in (ELECTIONS, LOST_LOCKS) else 2
            heads.append(figure)
            cells.append(_span(samples, ours, name, digits))
            if has_etcd:
                heads.append(ETCD)
                cells.append(_span(samples, [ETCD], name, digits) or placeholder)
        rows.setdefault(tuple(heads), []).append(cells)
    return rows


def _layout(group: str) -> tuple[str, Sequence[str], bool]:
    """Return the title and the figures of a group's table, and whether it compares with etcd."""
    if group.startswith("bulk-"):
        return "large values", (LINK, WAIT, ELECTIONS, LOST_LOCKS), True
    if group == "degraded":
        return "bad links", (WAIT, ELECTIONS, LOST_LOCKS), True
    return "load", (WAIT, ELECTIONS, LOST_LOCKS, FAILOVER, PAUSE), False


def _span(samples: Samples, clusters: Sequence[str], name: str, digits: int) -> str:
    values = sorted(value for each in clusters for value in samples.get(each, {}).get(name, []))
    return " to ".join(dict.fromkeys(f"{value:.{digits}f}" for value in values[:1] + values[-1:]))

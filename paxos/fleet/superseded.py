"""The rule by which a new edge supersedes the reports of its site's earlier edges.

A replaced device never reports again, so its last report would block every rollout. A site may also
have several edges, and the cluster cannot tell the two cases apart. An edge's report therefore
counts only if it was written since the site's newest edge first reported. An edge that is still
running sees this in its copy, and reports again. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Collection

from paxos.fleet.key_layout import parse_report_key
from paxos.fleet.reports import EdgeReport
from statemachines.edge_config.client import KeyValue


def without_superseded(items: Collection[KeyValue]) -> list[KeyValue]:
    """Return the items, except for the edge reports that another of them supersedes."""
    sites: dict[str, str] = {}  # by the key of each valid edge report
    newest: dict[str, int] = {}  # by site, the revision of its newest edge's first report
    for item in items:
        reporter = parse_report_key(item.key)
        if reporter is not None and reporter.is_edge and EdgeReport.decode(item.value):
            sites[item.key] = reporter.site
            newest[reporter.site] = max(newest.get(reporter.site, 0), item.create_revision)
    return [
        item
        for item in items
        if item.key not in sites or item.mod_revision >= newest[sites[item.key]]
    ]

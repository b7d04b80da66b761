"""Print articles as lines of JSON, oldest first: python export.py [TAG]

It downloads a consistent copy of the state from the cluster in PAXOS_PEERS. So it needs no query
and no deployment, and the size limit of a result does not apply.
"""

import dataclasses
import json
import sys
from datetime import datetime

import conduit

import paxos


def export(tag: str | None = None) -> None:
    db: conduit.Conduit = paxos.open_history(machines={"conduit": conduit.machine}).state("conduit")
    for _, article in db.by_date.scan() if tag is None else db.by_tag.scan(prefix=(tag,)):
        view = conduit.view_article(db, article, viewer_id=None)
        print(json.dumps(dataclasses.asdict(view), default=datetime.isoformat))


if __name__ == "__main__":
    export(*sys.argv[1:])

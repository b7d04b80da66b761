"""The replica's side of a change feed. ``statemachines.typed.changes`` is the consumer's.

A feed is not replicated state: no result, effect or digest depends on it, so replicas may keep
different amounts, and replay has no rule for it. ``store.recorder`` collects the rows of each
commit, ``buffer`` keeps them by slot, ``pages`` reads the first copy, and ``server`` answers the
requests that ``protocol`` defines.
"""

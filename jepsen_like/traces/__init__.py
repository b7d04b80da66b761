"""Trace validation: the check that a simulated run is a behavior of the proved specifications.

``multipaxos_spec`` and ``confirmation_spec`` are generated from the files in ``spec/``, and hold
every rule. The three observers hold none. They see each replica's events, effects, durable records
and public attributes, and only choose the action and the arguments that could explain each step:

- ``log`` observes ballots, votes and decisions,
- ``reads`` observes read barriers, and
- ``results`` observes the confirmation of results. ``obligations`` tells it which must wait.

``validator`` is the interface for a simulator. A run is one sample, so validation checks the code
against the proof, but does not prove it. See docs/consensus/protocol.md#what-is-proved.
"""

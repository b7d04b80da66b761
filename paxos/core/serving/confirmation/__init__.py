"""Confirmation: the results of users' machines leave a node only once a quorum has the same ones.

No check at startup can prove that two programs agree on future commands. So while replicas may be
running different code, they vote on the results digest. ``votes`` has the safety argument,
``activation`` decides when responses wait, ``gate`` holds them, ``former_voters`` carries the
vote through a membership change, and ``coordinator`` exchanges the messages.
"""

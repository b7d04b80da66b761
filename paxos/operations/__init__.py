"""Administrative operations as a library.

It covers membership changes, backup and restore, disaster recovery after quorum loss, and status
diagnostics. It builds on ``paxos.service`` and contains no consensus logic.
"""

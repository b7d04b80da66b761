"""Administrative operations as a library. The command line is a thin layer over this package.

It covers membership changes, backup and restore, disaster recovery after quorum loss, and status
diagnostics. It builds on ``paxos.service`` and contains no consensus logic.
"""

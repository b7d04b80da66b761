"""Administrative requests: membership changes, status, backups and request lookup."""

from paxos.client.admin.requests import AdminDone, AdminRefused

__all__ = ["AdminDone", "AdminRefused"]

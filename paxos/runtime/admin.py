"""Administrators' requests by their earlier import path; they live in ``paxos.client.admin``."""

from paxos.client.admin import AdminDone, AdminRefused, ask_leader, fetch_snapshot, take_snapshot

__all__ = ["AdminDone", "AdminRefused", "ask_leader", "fetch_snapshot", "take_snapshot"]

"""Restarts, a join and a migration of a large Conduit blog on three nodes."""

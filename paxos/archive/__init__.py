"""Continuous backup: the archive's files, their upload and expiry, and the replay of a history."""

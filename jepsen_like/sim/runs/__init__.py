"""Runs as data: their plans and schedules, and how to sweep, save, shrink and report them."""

"""Commands for data on disk: backup, restore, recover, inspect and scrub."""

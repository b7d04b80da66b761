"""The static checks of users' code: for nondeterminism, shared objects and changed constants.

They read bytecode and source, and never run a command. Code belongs here if it needs only the
user's functions and classes. A check that needs a store or a version is in that one's layer.
"""

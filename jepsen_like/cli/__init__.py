"""The ``python -m jepsen_like`` command line, with one module per command."""

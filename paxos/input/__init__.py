"""Shared parsers for user input, so that every command accepts the same syntax.

``text`` decodes files, ``json_document`` and ``toml_document`` parse documents, and ``quantities``
converts durations, sizes and times to integers. The parsers are independent of how the input is
used.
"""

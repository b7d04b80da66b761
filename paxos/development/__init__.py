"""Development mode: a cluster of one that keeps its state, and no log, across edits of its code.

``directory`` stores the state, ``reload`` fits it to the new code, ``node`` saves it before each
response, and ``startup`` puts them together. The manual's page is ``docs/development.md``.
"""

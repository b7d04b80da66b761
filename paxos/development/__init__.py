"""Development mode: a cluster of one that keeps its state, and no log, across edits of its code.

``directory`` stores the state, ``reload`` fits it to the new code, ``keeper`` chooses among the
stored states, ``node`` saves before each response, and ``startup`` puts them together. ``restore``
copies a cluster's state. The manual's page is ``docs/develop/changing-code.md#development-mode``.
"""

"""``app_test``, which runs a whole application with real nodes in ``jepsen_like.world``.

``apptest`` searches the seeds, ``run`` runs one, and ``world`` is what the user's test sees.
"""

"""The life-cycle run: a retail chain of real processes goes through the manual's procedures.

The simulators test one feature each. This run tests where features meet, such as a relay and a new
member, or a send queue and a restore.

``chain`` runs the processes, whose code is in ``programs``. ``traffic`` makes sales, and notes in
the ``ledger`` what each caller was told. ``schedule`` orders the ``events`` so that each follows
each other. After an event, ``progress`` waits for all work to finish, and ``audit`` checks the
outcome. ``run`` ties these together, and ``results`` reports.
"""

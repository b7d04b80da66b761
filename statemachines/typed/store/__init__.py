"""The stores of a state. That of a ``State`` runs each call as a transaction.

Code belongs here if it holds the committed state, hands out its objects, commits or undoes a
call's changes, keeps index entries current, or writes a snapshot.
"""

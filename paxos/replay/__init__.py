"""The replay check: a node's record of its results, and their comparison with the current code."""

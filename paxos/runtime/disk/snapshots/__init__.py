"""Snapshot I/O: saving snapshots, serving them to peers, and downloading them."""

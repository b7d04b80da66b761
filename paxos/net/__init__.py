"""Networking shared by nodes and clients: poller, handshake, peer identity, connection quotas."""

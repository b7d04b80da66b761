"""The client side of the protocol, without I/O. ``paxos.client`` runs it over real connections."""

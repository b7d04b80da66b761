"""A node's connections to its peers and clients, and the requests that arrive on them."""

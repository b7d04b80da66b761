"""The commands and queries with etcd's semantics, on the keys of the configuration store."""

"""A stateless gateway that serves etcd's v3 API from the configuration store.

It needs the extra ``etcd``, and only ``paxos gateway`` imports it. ``server`` assembles the
services, and ``wire`` implements gRPC and JSON.
"""

"""The protocols of etcd's client port: gRPC and JSON, over HTTP/2 and HTTP/1.1.

This package knows the messages and the methods, but not what they mean.
"""

"""The mutual TLS (mTLS) transport, for ``tls://`` URLs."""

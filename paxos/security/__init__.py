"""Authentication: mutual TLS (mTLS) credentials, the shared secret, tokens, and the CA."""

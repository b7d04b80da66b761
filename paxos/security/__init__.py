"""Authentication: mutual TLS (mTLS) credentials, tokens, and the certificate authority (CA).

Using certificates requires only the standard library. Issuing them with ``authority`` requires the
``secure`` extra.
"""

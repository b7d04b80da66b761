"""The mutual TLS (mTLS) transport, for ``tls://`` URLs."""

from transports.tls.transport import TlsChannel, TlsTransport

__all__ = ["TlsChannel", "TlsTransport"]

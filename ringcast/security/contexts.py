"""Builds the SSL contexts for all connections: TLS 1.3, mutual authentication, one ALPN name.

Sessions are never resumed, so every connection authenticates again. Host names are not checked: the URI in the
certificate identifies a node, and `Trust.peer` checks that URI.
"""

import ssl

from ringcast.system.private import temporary_file

from .leaf import Leaf


def server_side(leaf: Leaf, trusted_cas: bytes, alpn: str) -> ssl.SSLContext:
    """Return a context for incoming connections; `trusted_cas` holds the trusted CA certificates (PEM)."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.num_tickets = 0
    return _configure(context, leaf, trusted_cas, alpn)


def client_side(leaf: Leaf, trusted_cas: bytes, alpn: str) -> ssl.SSLContext:
    """Return a context for outgoing connections; `trusted_cas` holds the trusted CA certificates (PEM)."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    return _configure(context, leaf, trusted_cas, alpn)


def _configure(context: ssl.SSLContext, leaf: Leaf, trusted_cas: bytes, alpn: str) -> ssl.SSLContext:
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.options |= ssl.OP_NO_TICKET
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    context.set_alpn_protocols([alpn])
    context.load_verify_locations(cadata=trusted_cas.decode("ascii"))
    _load(context, leaf.certificate + leaf.key)
    return context


def _load(context: ssl.SSLContext, pem: bytes) -> None:
    """Load a certificate and key. The ssl module needs a file."""
    with temporary_file(pem) as path:
        context.load_cert_chain(path)

"""Authentication and encryption: the cluster secret, derived keys, certificates, credentials and TLS.

Every holder of the cluster's *secret* derives the same two certificate authorities from it, one for nodes and one for
clients, and issues its own certificate. A process without the secret needs a *credential*: an expiring certificate that
may limit its calls. Connections use TLS 1.3, and both ends authenticate.

Read `trust` first. It holds a process's certificate, and checks its peers.
"""

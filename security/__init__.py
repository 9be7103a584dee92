"""Authentication and encryption: the cluster secret, derived keys, certificates, credentials and TLS."""

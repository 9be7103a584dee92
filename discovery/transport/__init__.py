"""Networking for the membership protocol: addresses, the listening port, TCP links and encrypted UDP datagrams."""

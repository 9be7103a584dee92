"""Networking for the membership protocol: the listening port, TCP links and encrypted UDP datagrams."""

"""Ownership of actor keys: the hash ring, the hosts of each class, and partition hand-off between members."""

"""Which member owns which keys: the ring, groups of hosts, and the hand-off."""

"""Failure detection and gossip: SWIM with the Lifeguard extensions, free of I/O."""

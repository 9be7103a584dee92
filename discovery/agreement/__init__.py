"""Consensus on membership views (Paxos), and the leases that let a node act under a view. No I/O."""

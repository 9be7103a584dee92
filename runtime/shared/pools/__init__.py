"""Pools: one reference to many equal actors."""

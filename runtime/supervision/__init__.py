"""Spawning, supervising and watching actors."""

"""Clocks, waits and pacing, for all layers."""

"""Benchmarks of a node that gets more calls or stored work than it can handle."""

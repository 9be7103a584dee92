"""Benchmarks of ringcast, each compared with a baseline on the same machine."""

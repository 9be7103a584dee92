"""Checkers for the invariants that must hold in every simulation."""

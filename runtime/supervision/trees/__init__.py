"""Supervision trees across nodes."""

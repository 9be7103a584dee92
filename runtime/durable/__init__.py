"""Actors whose state is stored, and each of whose turns is a transaction."""

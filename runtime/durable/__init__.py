"""Durable actors: their state is stored, and each turn is a transaction. `layer` puts the folders together."""

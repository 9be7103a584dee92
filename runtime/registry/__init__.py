"""The replicated register of spawned actors: where each runs, and where it goes on."""

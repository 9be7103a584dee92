"""The replicated registry of spawned actors: where each one runs, and how to restart it on another node."""

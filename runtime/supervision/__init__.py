"""The life of spawned actors: who starts them, restarts them, and hears of their end."""

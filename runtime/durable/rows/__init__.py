"""The stored form of an actor: its row's name, payload, items and reminders."""

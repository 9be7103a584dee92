"""Reminders: timers that are stored with the state, and the node's wake-ups for them."""

"""How many messages may wait or be under way, and what becomes of those for which there is no room."""

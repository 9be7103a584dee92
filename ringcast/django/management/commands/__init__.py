"""The commands, which Django finds by the names of their modules."""

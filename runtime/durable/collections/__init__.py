"""Stored lists and dicts, which are items of their actor's row."""

"""Finds the code of the application that runs in this process. Start with `sources`."""

"""The parts of census.py: its actors, the processes that host them, and its report."""

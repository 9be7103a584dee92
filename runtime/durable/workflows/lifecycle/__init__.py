"""Connects workflows to their actor's activation: resumes them, saves their history, and finishes them."""

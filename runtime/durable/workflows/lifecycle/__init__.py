"""Connects workflows to their actor's activation: resumes them, saves their history, and finishes them.

The *writer* (`history_writer`) saves the changes of runs, in turns of its own.
"""

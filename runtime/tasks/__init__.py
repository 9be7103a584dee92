"""Tasks: plain functions that run in worker processes on any node.

Start reading at `engine`.
"""

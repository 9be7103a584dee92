"""Compares jobs, limited workflows and `Queue` with other job queues.

Each ``with_`` module runs one system through `burst`. `long_queue` and its `load` time ringcast behind a long backlog.
"""

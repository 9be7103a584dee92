"""Consumes a Kafka topic exactly once with ringcast, Quix Streams and SQL: ``python -m benchmarks page streams``.

Each ``with_*.py`` is one process, which takes the topic, the number of keys and the number of events. It checks its
results against workload.py, and prints the seconds from its first event until everything was committed.
"""

"""Objects that a whole cluster shares by name: locks, limiters, topics, queues, pools and dicts."""

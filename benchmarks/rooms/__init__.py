"""Live rooms: what a delivery to a WebSocket costs, and how a presence grows.

    pip install channels channels-redis python-socketio
    python -m benchmarks.rooms deliveries
    python -m benchmarks.rooms presence

* `deliveries` compares `follow` and topics with four other ways to broadcast. It needs Redis and PostgreSQL.
* Each ``with_*.py`` is one system's application. `workers` runs it, and `clients` has the sockets.
* `crowds` measures presences with many entries, and with many users who join at once.
"""

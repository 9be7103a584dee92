"""`ActorId`: how supervision names an actor in its tables and in requests to other nodes."""

from typing import Any

ActorId = tuple[str, Any]
"""The wire name of an actor's class, and its key. A spawned actor's key is ``(SPAWNED, path)``."""

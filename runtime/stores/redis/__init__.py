"""The Redis store. Start reading at `store`. It needs redis-py, which is optional."""

from .store import RedisStore

__all__ = ["RedisStore"]

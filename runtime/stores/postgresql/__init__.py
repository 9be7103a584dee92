"""The PostgreSQL store. Start reading at `store`. It needs asyncpg, which is optional."""

from .store import PostgreSQLStore

__all__ = ["PostgreSQLStore"]

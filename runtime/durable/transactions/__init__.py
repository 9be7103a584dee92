"""`Context.transaction`: a turn commits the application's own rows with its state.

Start reading at `application_transaction`. `rules` decides what a failure means, and `drivers` has the port to
SQLAlchemy, asyncpg and psycopg. This package is imported when an actor first uses it.
"""

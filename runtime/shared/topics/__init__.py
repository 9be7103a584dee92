"""Topics whose messages are not stored."""

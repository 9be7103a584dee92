"""The transactional outbox: `outbox` stores the messages of `Context.send`, and `relay` delivers them."""

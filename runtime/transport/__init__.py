"""One TCP connection: handshakes, frames in batches, large messages in pieces."""

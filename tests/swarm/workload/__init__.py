"""What the application does during a run. It uses only the public API, records what it sees, and judges nothing."""

"""Log output: its set-up, and the escaping of text that comes from others."""

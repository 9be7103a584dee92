"""The restart rules of one supervisor, as a state machine without I/O."""

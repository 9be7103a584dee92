"""Log configuration, and the escaping of untrusted text in logs and terminal output."""

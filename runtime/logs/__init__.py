"""Log configuration, reports to `logging` and Sentry, and the escaping of untrusted text in logs and terminals."""

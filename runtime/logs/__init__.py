"""Log configuration, reports to `logging` and Sentry, and the escaping of untrusted text in logs and terminals.

`recent` has the lines for ``ringcast logs``. They come through `keeping`, from `setup`, `records`, `tracebacks` and the
worker processes.
"""

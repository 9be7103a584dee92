"""Log configuration, reports to `logging` and Sentry, and the escaping of untrusted text in logs and terminals.

`recent` has the lines for ``ringcast logs``. They come through `keeping`, from `own_events`, `records`, `tracebacks`
and the worker processes. `filtering` applies the application's redaction, with the help of `own_emit`.
"""

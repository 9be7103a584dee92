"""`Node` and its lifecycle: options, assembly, cluster events, the control channel and the watchdog."""

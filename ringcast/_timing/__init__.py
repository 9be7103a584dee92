"""Clocks, waits and pacing, for all layers.

* `clock` has the real clocks, and `loop_delays` records how late an event loop has been.
* `cancellation` waits across cancellations.
* `delays` spaces out retries, and `repeated_lines` spaces out log lines that repeat.
"""

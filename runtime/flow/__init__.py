"""Flow control: backpressure, load shedding, and the errors and dead letters for refused messages."""

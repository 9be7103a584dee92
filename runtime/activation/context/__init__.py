"""What the application's code sees of its activation: `Context`, with its timers, explicit turns and conditions."""

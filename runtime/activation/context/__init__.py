"""What the application's code sees of its activation: `Context`, timers, explicit turns, conditions and middleware."""

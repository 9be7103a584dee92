"""A durable turn: load, run, save, release. Start reading at `transaction`."""

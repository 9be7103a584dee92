"""Creating, finding and stopping spawned actors."""

"""Task dispatch for `submit`, `map` and executors. It works the same on members and on clients."""

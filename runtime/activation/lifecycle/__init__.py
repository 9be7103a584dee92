"""How one activation starts, fails and ends. `life` has the rules, and the other modules carry them out."""

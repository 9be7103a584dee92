"""From a ref to the node that owns its actor: ask, tell, stream, time limits, sending again."""

"""What does a feature cost? Each module measures one beside the same work without it."""

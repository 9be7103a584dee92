"""The side of a member that runs tasks. Start with `runner`."""

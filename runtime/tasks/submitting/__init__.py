"""The side of a member that submits tasks. Start with `submitter`."""

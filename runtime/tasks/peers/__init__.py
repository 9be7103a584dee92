"""What the task engines of two members exchange. Start with `channels`, which delivers all messages."""

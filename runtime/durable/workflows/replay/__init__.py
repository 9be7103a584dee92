"""Executes a workflow's handler, and replays its history so that it makes the same decisions again."""

"""Processes that are no members: the client's side, and the gateway's side."""

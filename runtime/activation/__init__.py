"""Actors at work on this node: their classes, mailboxes and turns, from the first message to the end."""

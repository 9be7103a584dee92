"""The model's one tool."""

MAIL = "@mail "
"""Begins an answer with which the model sends a mail."""


async def send_mail(text: str) -> str:
    """Stand for a service that takes no idempotency key, so it must not be called twice."""
    print(f"mail: {text!r}", flush=True)
    return "The mail was sent."

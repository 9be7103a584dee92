"""Makes any text fit to be stored and shown."""


def printable(text: str) -> str:
    """Return a text without lone surrogates, which stores and terminals refuse."""
    return text.encode("utf-8", "backslashreplace").decode()

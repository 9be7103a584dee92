"""Makes any string safe to store and to print."""


def printable(text: str) -> str:
    """Escape lone surrogates, which stores and terminals reject."""
    return text.encode("utf-8", "backslashreplace").decode()

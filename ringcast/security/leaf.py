"""`Leaf`: an end-entity certificate with its private key, as issued by `authority`."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Leaf:
    """A certificate and its private key, both as PEM."""

    certificate: bytes
    key: bytes

    def __repr__(self) -> str:
        """Show only the size, to keep the key out of logs and crash reports."""
        return f"<Leaf of {len(self.certificate)} bytes, and its key>"

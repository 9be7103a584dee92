"""The standard `dataclass`, for the modules that still import it from here."""

from dataclasses import dataclass

__all__ = ["dataclass"]

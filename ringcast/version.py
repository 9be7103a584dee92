"""The version of ringcast."""

__version__ = "0.11.0"

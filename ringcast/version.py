"""The version of ringcast."""

__version__ = "0.12.0"

"""The version of ringcast."""

__version__ = "0.9.0"

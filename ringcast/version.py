"""The version of ringcast."""

__version__ = "0.13.0"

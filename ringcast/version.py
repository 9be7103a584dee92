"""The version of ringcast."""

__version__ = "0.8.0"

"""The version of ringcast."""

__version__ = "0.1.0"

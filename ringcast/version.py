"""The version of ringcast."""

__version__ = "0.3.0"

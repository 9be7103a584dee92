"""The version of ringcast."""

__version__ = "0.6.0"

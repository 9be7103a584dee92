"""The version of ringcast."""

__version__ = "0.7.0"

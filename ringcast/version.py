"""The version of ringcast."""

__version__ = "0.4.0"

"""The version of ringcast."""

__version__ = "0.5.0"

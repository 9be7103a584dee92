"""The version of ringcast."""

__version__ = "0.2.0"

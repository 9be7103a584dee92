"""The version of ringcast."""

__version__ = "0.10.0"

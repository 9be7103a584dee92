"""The check of environment variables by `ringcast doctor`, under the name that scripts for release 0.1.0 import."""

from .cli.findings import about_environment

__all__ = ["about_environment"]

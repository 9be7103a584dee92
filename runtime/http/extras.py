"""Checks that the libraries of an optional feature are installed."""

from importlib import import_module

from ringcast.errors import ConfigError

HTTP = ("starlette", "uvicorn", "prometheus_client")
MODULES = {"http": HTTP, "gateway": (*HTTP, "pydantic")}


def require_extra(extra: str, feature: str) -> None:
    """Raise `ConfigError`, with the command that installs it, if a library of the extra is missing."""
    for module in MODULES[extra]:
        try:
            import_module(module)
        except ImportError as error:
            raise ConfigError(f"{feature} needs {module}: pip install 'ringcast[{extra}]'") from error

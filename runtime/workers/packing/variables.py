"""How a worker process finds its own copies of the variables of ``Node(carry=…)``.

A `ContextVar` cannot be pickled. So the node looks once for the modules that hold each, and the worker looks there too.
Workers never import a script, so they make a stand-in for a variable that a script's code names and no module holds.
Code in the node's own process, as in a simulation, gets the node's variable.
"""

import contextlib
import functools
import importlib
import inspect
import os
import sys
from collections.abc import Collection, Iterable, Iterator
from contextvars import Context, ContextVar, copy_context
from typing import Any, NamedTuple

from ..application.sources import globals_of

Place = tuple[str, ...]
"""A module's name, followed by the attributes that lead from there to a variable."""

_known: dict[tuple[int, int], ContextVar[Any]] = {}
"""By `VariableAddress.key`: in a node its own variables, and in a worker the stand-ins."""

_picklable: ContextVar[Collection[ContextVar[Any]]] = ContextVar("ringcast_picklable_variables", default=())


class VariableAddress(NamedTuple):
    """Where a node's variable is. `key` has the ids of the node's process and of the variable there."""

    key: tuple[int, int]
    name: str
    places: tuple[Place, ...]

    def find(self) -> ContextVar[Any] | None:
        """Return this process's copy of the variable, or None if it has none. This imports nothing."""
        if self.key in _known:
            return _known[self.key]
        for module, *attributes in self.places:
            found: Any = sys.modules.get(module)
            for attribute in attributes:
                found = inspect.getattr_static(found, attribute, None)
            if found.__class__ is ContextVar and found.name == self.name:
                return found
        return None


AddressedValues = list[tuple[VariableAddress, Any]]
"""The variables that are set for an attempt or a call, with their values."""


# ---- on the node ----


@functools.cache
def address_of_variable(variable: ContextVar[Any]) -> VariableAddress:
    """Return the address of a variable in a module's global, or else in an attribute of a global class or object."""
    key = (os.getpid(), id(variable))
    _known[key] = variable
    places: list[Place] = [(module, name) for module, name, value in _importable_globals() if value is variable]
    places = places or [
        (module, name, attribute)
        for module, name, holder in _importable_globals()
        for attribute, value in _attributes_of(holder).items()
        if value is variable
    ]
    return VariableAddress(key, variable.name, tuple(places))


def _importable_globals() -> Iterator[tuple[str, str, object]]:
    """Yield the module, the name and the value of each global outside of scripts and the standard library.

    A module moves to the end of `sys.modules` when it has been imported, so it comes before those that import from it.
    """
    from .functions import is_script  # late: cloudpickle is slow to import

    for module_name, module in sys.modules.copy().items():
        if module_name.partition(".")[0] in sys.stdlib_module_names:
            continue
        names = globals_of(module).copy()
        if names.get("__name__") == module_name and not is_script(module_name):
            yield from ((module_name, name, value) for name, value in names.items())


def _attributes_of(holder: object) -> dict[str, object]:
    """Return an object's own attributes. `vars` would load a lazy object."""
    try:
        return dict(object.__getattribute__(holder, "__dict__"))
    except Exception:
        return {}


def addressed_values(variables: Iterable[ContextVar[Any]]) -> AddressedValues:
    """Return the values of those variables that are set."""
    context = copy_context()
    return [(address_of_variable(variable), context[variable]) for variable in variables if variable in context]


def pickling(variables: Collection[ContextVar[Any]]) -> contextlib.AbstractContextManager[object]:
    """Let the packer pickle these variables during a block. That is only right for code which gets their values."""
    return _picklable.set(variables)


def reduce_variable(variable: ContextVar[Any]) -> tuple[Any, ...] | None:
    """Return the reduction of a variable inside `pickling`, and otherwise None."""
    if variable not in _picklable.get():
        return None
    address = address_of_variable(variable)
    if address.places:
        return _imported_variable, (address,)
    try:
        default = Context().run(variable.get)
    except LookupError:
        return _stand_in, (address, {})
    # A sentinel is compared by identity, and the script's global would be another copy of it in the next attempt.
    return None if type(default) is object else (_stand_in, (address, {"default": default}))


# ---- in a worker ----


def import_variables(addresses: Iterable[VariableAddress]) -> None:
    """Import the modules that define variables, because a job may do that only when it is too late to set them."""
    for address in addresses:
        if address.places:
            with contextlib.suppress(Exception, SystemExit):  # A job that needs the module gets this error itself.
                _imported_variable(address)


def _imported_variable(address: VariableAddress) -> ContextVar[Any]:
    module = address.places[0][0]
    if address.find() is None:
        importlib.import_module(module)
    if (variable := address.find()) is None:
        raise ImportError(
            f"importing {module} in a worker process does not define the carried variable {address.name}: "
            "define it at the top level of that module"
        )
    return variable


def _stand_in(address: VariableAddress, options: dict[str, Any]) -> ContextVar[Any]:
    return _known.setdefault(address.key, ContextVar(address.name, **options))


class ReceivedValues:
    """The values for the tasks of one order. Each variable is looked up only until it is found."""

    def __init__(self, values: AddressedValues) -> None:
        self._values = values
        self._found: dict[ContextVar[Any], Any] | None = None
        import_variables(address for address, _ in values)

    def bindings(self) -> dict[ContextVar[Any], Any]:
        """Return this process's variables with their values. Load the task first, which may make stand-ins."""
        if self._found is not None:
            return self._found
        found = [address.find() for address, _ in self._values]
        # No code here can read a variable that is missing. But calls through `own_node` pass it on by its name.
        bindings = {
            variable or ContextVar[Any](address.name): value
            for variable, (address, value) in zip(found, self._values, strict=True)
        }
        if None not in found:
            self._found = bindings
        return bindings


def setting_values(values: AddressedValues) -> contextlib.ExitStack[bool | None]:
    """Set the variables that this process has, until the end of a ``with`` block."""
    tokens = contextlib.ExitStack()
    for address, value in values:
        if (variable := address.find()) is not None:
            tokens.enter_context(variable.set(value))
    return tokens

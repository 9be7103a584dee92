"""`register`: types that the application teaches the codec."""

from collections.abc import Callable
from typing import Any, NamedTuple

from ringcast.errors import CodecError

from ...actors.named import definition
from ...actors.naming import NAME_MAX
from .extensions import OF_TYPE
from .tensors import RECIPE_NAME, load_recipe_tensor

_NATIVE = frozenset({*OF_TYPE, type(None), bool, float, bytes, bytearray, memoryview, list, dict})


class Registration(NamedTuple):
    """The arguments of one call of `register`."""

    cls: type
    name: str
    dump: Callable[[Any], Any]
    load: Callable[[Any], Any]

    def reduce(self, value: object) -> tuple[Any, ...]:
        """Return the pickle reduction of `value`. It has `load` itself, because workers do not run the script."""
        _, dumped = self.parts(value)
        return self.load, (dumped,)

    def parts(self, value: object) -> list[object]:
        """Return the parts of the extension for `value`."""
        try:
            return [self.name, self.dump(value)]
        except Exception as error:
            raise CodecError(
                f"the `dump` that is registered as {self.name!r} raised {error!r}; "
                "fix that function, which was given to ringcast.register"
            ) from error


_by_class: dict[type, Registration] = {}
_by_name: dict[str, Registration] = {}


def register[T](cls: type[T], *, name: str, dump: Callable[[T], Any], load: Callable[[Any], T]) -> None:
    """Register a custom type, so that it can be used in arguments, results, state and items without pickle.

    Call this at import time, in every process that sends, receives or stores the type::

        ringcast.register(Money, name="shop.Money", dump=str, load=Money)

    Args:
        cls: The class. A subclass needs its own registration.
        name: The name that is sent and stored. Keep it when the class is moved or renamed.
        dump: Converts an instance to any value that is already serializable.
        load: Converts that value back to an instance. Clients can pass any value, so it must validate its input.

    Raises:
        TypeError: If an argument is invalid, or if the class or the name is registered differently.
    """
    if not isinstance(cls, type) or cls in _NATIVE or hasattr(cls, "__class_options__"):
        raise TypeError(f"register({cls!r:.100}): it takes a class that is neither an actor nor built into the codec")
    what = f"register({cls.__qualname__}, name={name!r:.60})"
    if not isinstance(name, str) or not 0 < len(name) <= NAME_MAX:
        raise TypeError(f'{what}: a name has 1 to {NAME_MAX} characters, as in name="shop.Money"')
    if not callable(dump) or not callable(load):
        raise TypeError(f"{what}: dump= and load= take functions, as in dump=str, load={cls.__name__}")
    if (other := _by_name.get(name)) is not None and definition(other.cls) != definition(cls):
        raise TypeError(f"{what}: {other.cls!r} has that name already; choose another")
    if (other := _by_class.get(cls)) is not None and other.name != name:
        raise TypeError(f"{what}: the class is registered as {other.name!r} already; register it only once")
    _by_class[cls] = _by_name[name] = Registration(cls, name, dump, load)


def registered(cls: type) -> Registration | None:
    """Return the registration of exactly this class, if there is one."""
    return _by_class.get(cls)


def put_together_registered(parts: list[Any]) -> object:
    """Rebuild a value from the result of `Registration.parts`."""
    name, dumped = parts
    found = _by_name.get(name)
    if found is None and name == RECIPE_NAME:
        return load_recipe_tensor(dumped)
    if found is None:
        raise CodecError(
            f"a value of type {name!r:.300} was received, but is not known here: call "
            f"ringcast.register(…, name={name!r:.300}) in this process too"
        )
    try:
        return found.load(dumped)
    except (Exception, SystemExit) as error:
        raise CodecError(
            f"the `load` that is registered as {name!r} raised {error!r:.300}; "
            "check the value, and the function given to ringcast.register"
        ) from error

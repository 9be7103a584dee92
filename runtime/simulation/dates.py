"""Stand-ins for `datetime` and `date` that read the simulated clock. They create instances of the real classes."""

from collections.abc import Callable
from datetime import UTC, date, datetime, tzinfo
from typing import Any

from . import named_substitutes


class _StandIn(type):
    """The type of a class that passes for its base in calls, comparisons and `isinstance`."""

    def _real(cls) -> Any:
        return vars(cls).get("_stands_for")  # None for an application's subclass of a stand-in

    def __call__(cls, *args: Any, **kwargs: Any) -> Any:
        return (cls._real() or super().__call__)(*args, **kwargs)

    def __instancecheck__(cls, instance: object) -> bool:
        return issubclass(type(instance), cls)

    def __subclasscheck__(cls, subclass: type) -> bool:
        return type.__subclasscheck__(cls._real() or cls, subclass)

    def __eq__(cls, other: object) -> bool:
        return other is cls or other is (cls._real() or cls)

    def __hash__(cls) -> int:
        return object.__hash__(cls._real() or cls)


def date_classes(wall: Callable[[], float]) -> dict[str, type]:
    """Return the stand-ins by name. `wall` gives the simulated Unix time."""

    def now(tz: tzinfo | None = None) -> datetime:
        return datetime.fromtimestamp(wall(), tz)

    def stand_in(real: type, **readers: Callable[[], date]) -> type:
        methods = {name: staticmethod(reader) for name, reader in readers.items()}
        return _StandIn(
            real.__name__, (real,), {"__module__": named_substitutes.__name__, "_stands_for": real, **methods}
        )

    return {
        "datetime": stand_in(datetime, now=now, today=now, utcnow=lambda: now(UTC).replace(tzinfo=None)),
        "date": stand_in(date, today=lambda: now().date()),
    }

"""`Dict` and `Cache`: the public interface of values by key, spread over the nodes."""

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Concatenate, TypedDict, Unpack, cast, overload

from .shared import SharedAccess, checked_name

if TYPE_CHECKING:
    from typing_extensions import TypeForm


class Dict[K, V](ABC):
    """A distributed key-value store, in which each change to a key is atomic. Get one from `Node.dict`.

    Keys have the same types as in `Node.ref`. Values are copied on every read and write. Methods raise the same errors
    as calls to a durable actor. Functions passed to them are sent in the same way as tasks, but run on the event loop
    of the node that holds the value, so they must be short.
    """

    name: str

    @overload
    async def get(self, key: K) -> V | None: ...
    @overload
    async def get[R](self, key: K, default: R) -> V | R: ...
    @abstractmethod
    async def get(self, key: K, default: Any = None) -> Any:
        """Return the value of `key`, or `default`."""

    @abstractmethod
    async def set(self, key: K, value: V) -> None:
        """Store a value. Raise `TypeError` if it has the wrong type, or `CodecError` if it would need pickle."""

    @overload
    async def pop(self, key: K) -> V | None: ...
    @overload
    async def pop[R](self, key: K, default: R) -> V | R: ...
    @abstractmethod
    async def pop(self, key: K, default: Any = None) -> Any:
        """Remove `key` and return its value, or `default` if it is missing.

        A value that cannot be loaded is not removed; use `discard` for that.
        """

    # Methods with a body are not abstract, so that an application's own stand-in for a dict need not have them.

    async def discard(self, key: K) -> bool:
        """Remove `key` without loading its value, and return whether it had one."""
        raise NotImplementedError

    async def clear(self) -> None:
        """Remove all values. This is not atomic, so a value that is set concurrently may remain."""
        raise NotImplementedError

    @abstractmethod
    async def setdefault(self, key: K, value: V) -> V:
        """Store `value` if `key` is missing, and return the key's current value."""

    @abstractmethod
    async def contains(self, key: K) -> bool:
        """Return whether `key` has a value."""

    @abstractmethod
    async def get_many(self, keys: Iterable[K]) -> dict[K, V]:
        """Return the values of the given keys, omitting keys that are missing."""

    @abstractmethod
    async def set_many(self, values: Mapping[K, V] | Iterable[tuple[K, V]]) -> None:
        """Store many values in batched writes. If the call fails, some of them may have been stored."""

    @abstractmethod
    async def update[**P, R](
        self, key: K, fn: Callable[Concatenate[V, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R:
        """Run ``fn(value, *args, **kwargs)`` atomically on the node that holds the value, and return its result.

        `fn` either modifies the value in place or returns a new value of the dict's type; use `mutate` or `transform`
        to be explicit. If `fn` raises an exception, nothing changes. A missing value is created by calling the dict's
        type without arguments. In place of a `dict`, `fn` may get an instance of a subclass.

        Raises:
            KeyError: If the value is missing and cannot be created that way.
            TypeError: If the result could be meant either way, as that of ``value.get("guests", {})``.
        """

    async def mutate[**P, R](
        self, key: K, fn: Callable[Concatenate[V, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R:
        """Like `update`, but only what `fn` changes in place is stored, whatever it returns."""
        raise NotImplementedError

    async def transform[**P](
        self, key: K, fn: Callable[Concatenate[V, P], V], /, *args: P.args, **kwargs: P.kwargs
    ) -> V:
        """Like `update`, but the result of `fn` is always the new value. Raise `TypeError` if it has another type."""
        raise NotImplementedError

    @abstractmethod
    async def reduce[R](self, fn: Callable[[V], R], combine: Callable[[list[Any]], Any], *, workers: bool = False) -> R:
        """Map each value with `fn` and combine the results, first within each shard on its node, and then locally.

        Args:
            fn: Maps a value to a result.
            combine: Combines a list of results into one, such as `sum` or `max`. It receives ``[]`` only if the dict is
                empty.
            workers: Whether to reduce each shard in a worker process. Use this for slow functions.
        """

    @abstractmethod
    def items(self) -> AsyncIterator[tuple[K, V]]:
        """Iterate over keys and values, in no particular order. Each of the 64 shards is read as a snapshot."""

    @abstractmethod
    def filter(self, fn: Callable[[V], object]) -> AsyncIterator[tuple[K, V]]:
        """Like `items`, but yield only the values for which `fn` returns true. Other values are not transferred."""


class Cache[K, V](Dict[K, V]):
    """A `Dict` in memory, whose values expire or are evicted. Get one from `Node.cache`."""

    @abstractmethod
    async def get_or[**P](self, key: K, make: Callable[P, Awaitable[V] | V], /, *args: P.args, **kwargs: P.kwargs) -> V:
        """Return the value of `key`. If it is missing, one caller in the cluster runs `make` while the others wait.

        If the key is set, popped or cleared while `make` runs, the result is returned to the callers that were already
        waiting, but is not cached. A value that cannot be loaded as the cache's type is treated as missing.
        """


class SchemaOptions(TypedDict, total=False):
    """The keywords of `Node.dict`."""

    schema: int
    migrate: Callable[[Any, int], Any] | None


class CacheOptions(SchemaOptions, total=False):
    """The keywords of `Node.cache`."""

    ttl: float | None
    max_bytes: int


class DictAccess(SharedAccess):
    """Provides `dict` and `cache` to nodes and contexts."""

    __slots__ = ()

    @overload
    def dict[V](self, name: str, of: type[V], **options: Unpack[SchemaOptions]) -> Dict[Any, V]: ...
    @overload
    def dict[V](self, name: str, of: TypeForm[V], **options: Unpack[SchemaOptions]) -> Dict[Any, V]: ...
    @overload
    def dict(self, name: str, of: object = ..., **options: Unpack[SchemaOptions]) -> Dict[Any, Any]: ...
    def dict(self, name: str, of: object = object, **options: Unpack[SchemaOptions]) -> Dict[Any, Any]:
        """Return the persistent dict with this name. It is created automatically on first use.

        Example::

            carts = node.dict("carts", Cart)
            await carts.set("ann", Cart(["tea"]))
            print(await carts.get("ann"))

        Args:
            name: The cluster-wide name.
            of: The type of the values. A record is stored by its fields, like the state of a durable actor.
            options: `schema` (default 1) is stored with each value. ``migrate(old, schema)`` converts a value of a
                lower schema when it is read, like `DurableActor.migrate`.
        """
        return cast("Dict[Any, Any]", self._open("dict", checked_name("dict", name), of, **options))

    @overload
    def cache[V](self, name: str, of: type[V], **options: Unpack[CacheOptions]) -> Cache[Any, V]: ...
    @overload
    def cache[V](self, name: str, of: TypeForm[V], **options: Unpack[CacheOptions]) -> Cache[Any, V]: ...
    @overload
    def cache(self, name: str, of: object = ..., **options: Unpack[CacheOptions]) -> Cache[Any, Any]: ...
    def cache(self, name: str, of: object = object, **options: Unpack[CacheOptions]) -> Cache[Any, Any]:
        """Return the cache of this name, which is kept in the nodes' memory.

        Example::

            thumbs = node.cache("thumbs", bytes, ttl=600)
            image = await thumbs.get_or(path, make_thumbnail, path)

        Args:
            name: The cluster-wide name.
            of: The type of the values.
            options: `ttl` is a value's time to live in seconds after it is written, and is unlimited by default.
                `max_bytes` (default 256 MiB) limits the size of the serialized keys and values across the cluster. For
                `schema` and `migrate`, see `Node.dict`.
        """
        return cast("Cache[Any, Any]", self._open("cache", checked_name("cache", name), of, **options))

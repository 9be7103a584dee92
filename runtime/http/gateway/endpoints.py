"""Reads the type hints of exposed handlers, to validate their keys and arguments and to encode their results."""

import contextlib
import inspect
import json
from collections.abc import Iterable, Mapping
from typing import Annotated, Any, NotRequired, TypedDict, cast, get_args, get_type_hints
from urllib.parse import parse_qs

from pydantic import ValidationError
from pydantic.fields import FieldInfo
from pydantic_core import from_json

from ringcast.errors import ConfigError

from ....actors.actor import Actor, ActorType, actor_type
from ....actors.keys import plain_key
from ....actors.messages import Message
from ....actors.signatures import signature
from ....discovery.partitions.ring import check_key
from ...clients.call_frame import KEY_MAX
from ...codec.hints import type_parameters_of
from ...links.credential_patterns import short_name
from .bodies import check_values
from .json_types import CONFIG, JsonType, Schema
from .problems import Problem

Arguments = tuple[tuple[Any, ...], dict[str, Any]]

_ERRORS_SHOWN = 10
_ERRORS_READ = 10_000
"""Pydantic can only list all errors at once, at about 1 KiB each."""


class Parameters:
    """The parameters of one handler, which a JSON object fills by name.

    Attributes:
        arguments: The type of that object.
        defaults: The handler's own defaults, by the parameter's name in a request.
    """

    def __init__(self, message: Message, title: str) -> None:
        """Read the handler's signature. Raise whatever `typing` or pydantic raise for unusable hints."""
        assert message.function is not None
        self.parameters = list(signature(message.function).parameters.values())[1:]
        self.hints = get_type_hints(message.function, localns=type_parameters_of(message.function), include_extras=True)
        fields: dict[str, Any] = {}
        self.defaults: dict[str, Any] = {}
        for parameter in self.parameters:
            if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
                raise TypeError(f"arguments are passed by name, so {parameter} cannot be filled")
            hint = self.hints.get(parameter.name, Any)
            if isinstance(parameter.default, FieldInfo):  # pydantic then fills in the default
                hint = cast(Any, Annotated)[hint, parameter.default]
            elif parameter.default is not parameter.empty:
                alias = FieldInfo.from_annotation(hint).validation_alias
                self.defaults[alias if isinstance(alias, str) else parameter.name] = parameter.default
                hint = cast(Any, NotRequired)[hint]
            fields[parameter.name] = hint
        body = cast(Any, TypedDict)(title, fields)
        body.__pydantic_config__ = {**CONFIG, "extra": "forbid"}
        self.arguments = JsonType(body)

    def arguments_from(self, body: bytes, max_values: int) -> Arguments:
        """Return the arguments in a JSON object, or raise a 413 or 422 `Problem`. The handler applies its defaults."""
        check_values(body, max_values)
        try:
            kwargs: dict[str, Any] = self.arguments.read(body or b"{}")
        except ValidationError as error:
            raise _invalid(error, "body") from None
        args: list[Any] = []
        for parameter in self.parameters:  # a call without keywords takes the faster path
            is_given = parameter.kind is parameter.POSITIONAL_OR_KEYWORD and parameter.name in kwargs
            if not is_given and parameter.kind is not parameter.POSITIONAL_ONLY:
                break
            args.append(kwargs.pop(parameter.name, parameter.default))
        return tuple(args), kwargs


class Endpoint(Parameters):
    """One exposed handler.

    Attributes:
        key, result: Their types. For a stream, `result` describes one item.
        methods: The HTTP methods that call the handler.
        json_parameters: The parameters whose value in a query is JSON text, because it has a structure.
    """

    def __init__(self, actor: ActorType, message: Message, key_type: Any) -> None:
        """Read the handler's signature. Raise whatever `typing` or pydantic raise for unusable hints."""
        assert message.function is not None
        self.cls = actor.cls
        self.message = message
        self.class_name = short_name(actor.name)
        self.methods = ("GET", "POST") if message.options.read_only else ("POST",)
        self.has_runs = message.options.resumable
        self.description = inspect.getdoc(message.function) or ""
        super().__init__(message, f"{self.class_name}_{message.name}")
        returned = self.hints.get("return", Any)
        self.result = JsonType(next(iter(get_args(returned)), Any) if message.streams else returned)
        self.key = JsonType(key_type)
        result = self.result.schema("serialization")
        key = self.key.schema()
        self.result_types = {one.get("type") for one in _alternatives(result, result)}
        self.has_json_key = _is_structured(key, key)
        self.json_parameters: set[str] = set()
        self._repeated: set[str] = set()
        self._numbers: set[str] = set()
        whole = self.arguments.schema()
        for name, schema in whole["properties"].items():
            self._choose_query_form(name, schema, whole)

    def _choose_query_form(self, name: str, schema: Schema, whole: Schema) -> None:
        first, *others = [one for one in _alternatives(schema, whole) if one.get("type") != "null"] or [schema]
        if not others and "items" in first and not _is_structured(first["items"], whole):
            self._repeated.add(name)
            schema = first["items"]
        if _is_structured(schema, whole):
            self.json_parameters.add(name)
        elif {one.get("type") for one in _alternatives(schema, whole)} <= {"integer", "number", "boolean", "null"}:
            self._numbers.add(name)

    def key_from(self, text: str) -> Any:
        """Return the actor's key from its place in the path, or raise a 422 `Problem`."""
        try:
            if len(text.encode()) > KEY_MAX:
                raise ValueError(f"the actor's key in the URL has more than {KEY_MAX} bytes")
            validator = self.key.validator
            key = plain_key(validator.validate_json(text) if self.has_json_key else validator.validate_python(text))
            check_key(key)
        except ValidationError as error:
            raise _invalid(error, "key") from None
        except (TypeError, ValueError) as error:
            raise Problem(422, f"key: {error}") from None
        return key

    def body_from_query(self, query: bytes) -> bytes:
        """Return the arguments in a query string as a JSON object."""
        members: list[str] = []
        for name, texts in parse_qs(query.decode(errors="replace"), keep_blank_values=True).items():
            may_be_json = name in self.json_parameters | self._numbers
            # JSON is passed on as it is, because parsing it would round its numbers.
            values = [text if may_be_json and _is_json(text) else json.dumps(text) for text in texts]
            value = f"[{', '.join(values)}]" if name in self._repeated or len(values) > 1 else values[0]
            members.append(f"{json.dumps(name)}: {value}")
        return f"{{{', '.join(members)}}}".encode()


def read_endpoints(classes: Iterable[type[Actor]], keys: Mapping[type[Actor], Any]) -> dict[tuple[str, str], Endpoint]:
    """Return the endpoints by the short class name and the method.

    Raises:
        ConfigError: If a class or a handler cannot be served. The error names it.
    """
    try:
        actors = [actor_type(cls) for cls in dict.fromkeys(classes)]
    except TypeError as error:
        raise ConfigError(f"the gateway takes a list of actor classes: {error}") from None
    for cls in keys.keys() - {actor.cls for actor in actors}:
        raise ConfigError(f"keys= names {cls!r}, which is not among the gateway's classes")
    endpoints: dict[tuple[str, str], Endpoint] = {}
    named: dict[str, ActorType] = {}
    for actor in actors:
        name = short_name(actor.name)
        if named.setdefault(name, actor) is not actor:
            raise ConfigError(f"{named[name].name} and {actor.name} would share the path /{name}: use two gateways")
        if actor.required:
            raise ConfigError(f"{actor.name} cannot be called by a key, because its constructor needs arguments")
        for message in (message for message in actor.messages.values() if message.is_exposed):
            try:
                endpoints[name, message.name] = Endpoint(actor, message, keys.get(actor.cls, str))
            except Exception as error:
                why = str(error).partition("\n")[0].partition(". Set ")[0]
                raise ConfigError(
                    f"{actor.name}.{message.name} cannot be served over HTTP: {why}. "
                    "Change its signature, or hide it with @handler(expose=False)"
                ) from error
    if not endpoints:
        raise ConfigError("the gateway has nothing to serve: mark a class or a handler with expose=True")
    return endpoints


def _alternatives(schema: Schema, whole: Schema) -> list[Schema]:
    """Return the members of a union, with references resolved."""
    if "$ref" in schema:
        return _alternatives(whole["$defs"][schema["$ref"].rpartition("/")[2]], whole)
    members: list[Schema] = schema.get("anyOf") or schema.get("oneOf") or []
    return [one for member in members for one in _alternatives(member, whole)] or [schema]


def _is_structured(schema: Schema, whole: Schema) -> bool:
    return any(one.get("type") in ("array", "object") for one in _alternatives(schema, whole))


def _is_json(text: str) -> bool:
    """Return whether text is one JSON value. Other text is left for pydantic to convert or report."""
    with contextlib.suppress(ValueError):
        from_json(text)
        return True
    return False


def _invalid(error: ValidationError, whole: str) -> Problem:
    if error.error_count() > _ERRORS_READ:
        return Problem(
            422,
            f"{whole}: {error.error_count()} errors. Send a smaller request to see the details.",
            name="WrongArguments",
        )
    found = error.errors(include_url=False, include_context=False, include_input=False)[:_ERRORS_SHOWN]
    lines = [f"{'.'.join(map(str, one['loc']))[:200] or whole}: {one['msg'][:500]}" for one in found]
    return Problem(422, "; ".join(lines), name="WrongArguments")

"""Describes the gateway's endpoints as an OpenAPI 3.1 document."""

import contextlib
import inspect
import json
from collections.abc import Mapping
from typing import Any, get_args

from ringcast.errors import Certainty
from ringcast.version import __version__

from ....actors.run_handle import RunStatus
from .endpoints import Endpoint
from .json_types import JsonType, Mode, Schema, SchemaWriter
from .problems import MEDIA_TYPE, Errors

_SCHEMAS = "#/components/schemas/"
_ANY = JsonType(Any)
_TEXT = {"type": "string"}
_RUN_ID = {"name": "id", "in": "path", "required": True, "schema": _TEXT}
_PROBLEM = {
    "type": _TEXT,
    "title": _TEXT,
    "status": {"type": "integer"},
    "detail": _TEXT,
    "certainty": {**_TEXT, "enum": [one.name for one in Certainty], "description": "NOT_SENT is safe to retry."},
}
_FAILURES = {
    401: "The request has no valid credentials",
    403: "The call is not allowed",
    413: "The request is too large",
    422: "The key or the arguments are wrong",
    502: "A node or the store was lost; the call may have had effects",
    503: "The call was not made; try again",
    504: "The time limit is over",
}


def describe(endpoints: list[Endpoint], errors: Errors, security: Mapping[str, Any] | None) -> Schema:
    """Return the document, without its ``servers``. `security` is the scheme by which users authenticate, if any."""
    inputs: list[tuple[tuple[Endpoint, str], Mode, Any]] = []
    for one in endpoints:
        inputs.append(((one, "key"), "validation", one.key.core))
        inputs.append(((one, "body"), "validation", one.arguments.core))
        inputs.append(((one, "result"), "serialization", one.result.core))
    found, shared = SchemaWriter(ref_template=_SCHEMAS + "{model}").generate_definitions(inputs)
    schemas = {name: schema for (name, _), schema in found.items()}
    named: Schema = {str(name): schema for name, schema in shared.items()}
    for name, schema in named.items():
        schema["title"] = name  # client generators name classes by their titles, which pydantic may repeat
    named["ringcast.Problem"] = {"type": "object", "properties": _PROBLEM, "required": list(_PROBLEM)}
    failures = _failures(errors)
    paths: Schema = {}
    for one in endpoints:
        body = named[schemas[one, "body"]["$ref"].removeprefix(_SCHEMAS)]
        _add_defaults(one, body)
        key = _parameter("key", "path", schemas[one, "key"], is_required=True, is_json=one.has_json_key)
        post: Schema = {
            "operationId": f"{one.class_name}_{one.message.name}",
            "tags": [one.class_name],
            "summary": one.description.partition("\n")[0] or one.message.name,
            "description": one.description,
            "parameters": [key, *_header_parameters(one)],
            "responses": _successes(one, schemas[one, "result"]) | failures,
        }
        operations = paths[f"/{one.class_name}/{{key}}/{one.message.name}"] = dict[str, Schema]()
        if "GET" in one.methods:
            operations["get"] = {**post, "parameters": [*post["parameters"], *_query_parameters(one, body)]}
            post["operationId"] += ".post"
        if one.parameters:
            post["requestBody"] = {"required": "required" in body, "content": _json(schemas[one, "body"])}
        operations["post"] = post
        if one.has_runs:
            path = f"/{one.class_name}/{{key}}/{one.message.name}/runs/{{id}}"
            paths[path] = _run_operations(post, key, schemas[one, "result"], failures)
            paths[path]["post"] = _answer_operation(post, key, failures)
            # The list of approvals is an extension. OpenAPI allows no query in a path, and as a parameter of the run's
            # own GET it would turn that one's result into a union in generated clients.
            paths[path]["get"]["x-approvals"] = _approvals_operation(post, key, failures)
            paths[path]["get"]["description"] = "With `?approvals=true`, it lists the run's exposed approvals instead."
    classes = {one.class_name: inspect.cleandoc(one.cls.__doc__ or "") for one in endpoints}
    document: Schema = {
        "openapi": "3.1.0",
        "info": {"title": "Actors", "version": __version__},
        "tags": [{"name": name, "description": text} for name, text in classes.items()],
        "paths": paths,
        "components": {"schemas": named},
    }
    if security is not None:
        document["components"]["securitySchemes"] = {"user": dict(security)}
        document["security"] = [{"user": list[str]()}]
    return document


def _run_operations(post: Schema, key: Schema, result: Schema, failures: Schema) -> Schema:
    """Describe the address of the runs that a `post` starts."""
    named = [key, _RUN_ID]
    problem = {"$ref": f"{_SCHEMAS}ringcast.Problem"}
    fields = {"id": _TEXT, "status": {**_TEXT, "enum": list(get_args(RunStatus))}, "result": result, "error": problem}
    shown = _json({"type": "object", "properties": fields, "required": ["id", "status"]})
    failures = failures | {"404": failures["default"] | {"description": "There is no such run"}}
    headers = {
        "Prefer": "`wait=SECONDS` waits for the run's end.",
        "Last-Event-ID": "The stream continues after the event with this id.",
    }
    get: Schema = {
        "summary": "Get the status and the outcome of a run, or with Accept: text/event-stream its events",
        "parameters": [*named, *_headers(headers)],
        "responses": {"200": {"description": "The run", "content": shown | {"text/event-stream": {"schema": _TEXT}}}},
    }
    delete: Schema = {
        "summary": "Cancel a run",
        "parameters": [*named, _parameter("children", "query", {"type": "boolean"}, is_required=False, is_json=False)],
        "responses": {"202": {"description": "The cancellation is saved"}},
    }
    return {
        method: one
        | {"operationId": f"{post['operationId']}.{name}", "tags": post["tags"], "description": ""}
        | {"responses": one["responses"] | failures}
        for method, name, one in (("get", "run", get), ("delete", "cancel", delete))
    }


def _approvals_operation(post: Schema, key: Schema, failures: Schema) -> Schema:
    """Describe the list of approvals of a run that `post` starts."""
    fields: Schema = {
        "name": _TEXT,
        "request": {"description": "What the approver is to see"},
        "asked": {"type": "number", "description": "The Unix time at which it began to wait"},
        "deadline": {"type": ["number", "null"], "description": "The Unix time at which it times out"},
    }
    approvals = {"type": "array", "items": {"type": "object", "properties": fields, "required": list(fields)}}
    responses = {
        "200": {"description": "The approvals, oldest first", "content": _json(approvals)},
        "404": failures["default"] | {"description": "There is no such run"},
    }
    return {
        "operationId": f"{post['operationId']}.approvals",
        "tags": post["tags"],
        "summary": "List the exposed approvals that a run waits for",
        "description": "",
        "parameters": [key, _RUN_ID],
        "responses": failures | responses,
    }


def _answer_operation(post: Schema, key: Schema, failures: Schema) -> Schema:
    """Describe the answer to an approval of a run that `post` starts."""
    query = [
        ("approve", _TEXT, "The name of the approval to grant."),
        ("deny", _TEXT, "The name of the approval to deny."),
        ("asked", {"type": "number"}, "As in the list. The answer then cannot reach a later approval of that name."),
    ]
    parameters = [{"name": name, "in": "query", "description": text, "schema": schema} for name, schema, text in query]
    responses = {
        "204": {"description": "The answer is saved"},
        "405": failures["default"] | {"description": "Neither `approve` nor `deny` is given"},
        "409": failures["default"] | {"description": "It was answered otherwise, has timed out, or does not wait"},
    }
    return {
        "operationId": f"{post['operationId']}.answer",
        "tags": post["tags"],
        "summary": "Grant or deny an exposed approval of a run",
        "description": "Give either `approve` or `deny`.",
        "parameters": [key, _RUN_ID, *parameters],
        "requestBody": {"required": False, "content": _json({"description": "The value that the workflow gets"})},
        "responses": failures | responses,
    }


def _add_defaults(endpoint: Endpoint, body: Schema) -> None:
    for name, default in endpoint.defaults.items():
        if default is not None and name in body["properties"]:
            with contextlib.suppress(ValueError):  # a sentinel has no JSON form
                body["properties"][name]["default"] = json.loads(_ANY.write(default))


def _json(schema: Schema) -> Schema:
    return {"application/json": {"schema": schema}}


def _parameter(name: str, place: str, schema: Schema, *, is_required: bool, is_json: bool) -> Schema:
    form = {"content": _json(schema)} if is_json else {"schema": schema}
    return {"name": name, "in": place, "required": is_required, **form}


def _query_parameters(endpoint: Endpoint, body: Schema) -> list[Schema]:
    required = body.get("required", ())
    return [
        _parameter(name, "query", schema, is_required=name in required, is_json=name in endpoint.json_parameters)
        for name, schema in body["properties"].items()
    ]


def _header_parameters(endpoint: Endpoint) -> list[Schema]:
    headers = {"Prefer": "`wait=SECONDS` sets the time limit."}
    if not endpoint.message.streams:
        headers["Prefer"] += " `respond-async` does not wait for the handler."
        headers["Idempotency-Key"] = "A retry with the same key gets the first reply."
    return _headers(headers)


def _headers(headers: Mapping[str, str]) -> list[Schema]:
    return [{"name": name, "in": "header", "description": text, "schema": _TEXT} for name, text in headers.items()]


def _successes(endpoint: Endpoint, result: Schema) -> Schema:
    if endpoint.message.streams:
        events = {"text/event-stream": {"schema": _TEXT, "x-itemSchema": result}}
        return {"200": {"description": "One event per item, then `end` or `error`", "content": events}}
    responses: Schema = {}
    if endpoint.result_types != {"null"}:
        responses["200"] = {"description": "The result", "content": _json(result)}
    responses["202"] = {"description": "Accepted, with `Prefer: respond-async`"}
    if endpoint.has_runs:
        started = {"type": "object", "properties": {"id": _TEXT, "address": _TEXT}}
        said = "Accepted, with `Prefer: respond-async`. Without an `Idempotency-Key`, a slow start has no body."
        responses["202"] = {"description": said, "content": _json(started)}
    if endpoint.result_types & {"null", None}:
        responses["204"] = {"description": "The handler returned None"}
    return responses


def _failures(errors: Errors) -> Schema:
    texts = dict(_FAILURES)
    for cls, status in errors.items():
        texts[status] = f"{texts[status]}, or {cls.__name__}" if status in texts else cls.__name__
    content = {MEDIA_TYPE: {"schema": {"$ref": f"{_SCHEMAS}ringcast.Problem"}}}
    rows = [*sorted(texts.items()), ("default", "Another error")]
    return {str(status): {"description": text, "content": content} for status, text in rows}

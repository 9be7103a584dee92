"""Renders the OpenAPI document as one page, without scripts or external resources."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from html import escape

from starlette.responses import HTMLResponse

from .json_types import Schema

_HEAD = """<!doctype html><html lang="en"><meta charset="utf-8"><title>Actors</title>
<meta name="viewport" content="width=device-width, initial-scale=1"><link rel="icon" href="data:,"><style>
:root { color-scheme: light dark }
body { font: 16px/1.5 system-ui, sans-serif; max-width: 50rem; margin: 2rem auto; padding: 0 1rem;
       overflow-wrap: anywhere }
section { border: 1px solid #8886; border-radius: 6px; padding: 0 1rem; margin: 1rem 0 }
h3, section table { font-family: ui-monospace, monospace; font-size: .95rem }
p { white-space: pre-wrap } table { margin-bottom: 1rem }
th { text-align: left; vertical-align: top; padding-right: 1.5rem; white-space: nowrap }
</style><h1>Actors</h1><p>A POST takes its arguments as a JSON object, a GET in the query. \
To generate a client, use <a href="openapi.json">openapi.json</a>.</p>"""
_POLICY = {"Content-Security-Policy": "default-src 'none'; style-src 'unsafe-inline'; img-src data:"}


def docs_page(document: Schema) -> HTMLResponse:
    """Return the page."""
    return HTMLResponse(_HEAD + "\n".join(_sections(document)), headers=_POLICY)


def _sections(document: Schema) -> Iterator[str]:
    named = dict(document["components"]["schemas"])
    root = document["servers"][0]["url"].rstrip("/")
    # A run's address has a POST too, and is shown with its handler.
    handlers = {path: methods for path, methods in document["paths"].items() if "{id}" not in path}
    posts = [(path, methods, methods["post"]) for path, methods in handlers.items()]
    for tag in document["tags"]:
        yield f"<h2>{escape(tag['name'])}</h2><p>{escape(tag['description'])}</p>"
        for path, methods, post in (one for one in posts if one[2]["tags"] == [tag["name"]]):
            body: Schema = named.pop(_content(post["requestBody"])) if "requestBody" in post else {}
            rows = [("{key}", _content(post["parameters"][0])), *_fields(body)]
            rows.append(("→", _content(post["responses"]["200"]) if "200" in post["responses"] else "no content"))
            yield _section(f"{', '.join(methods).upper()} {root}{path}", post["description"], rows)
            if run := document["paths"].get(f"{path}/runs/{{id}}"):
                operations = [(method.upper(), one["summary"]) for method, one in run.items()]
                listing = run["get"]["x-approvals"]
                operations.append(("GET ?approvals=true", listing["summary"]))
                yield _section(
                    f"{root}{path}/runs/{{id}}", "A POST with Prefer: respond-async gives this address.", operations
                )
    headers = {one["name"]: one["description"] for *_, post in posts for one in post["parameters"][1:]}
    yield f"<h2>Headers</h2>{_table((name, text.replace('`', '')) for name, text in headers.items())}"
    failures = [(status, one["description"]) for status, one in posts[0][2]["responses"].items() if status >= "400"]
    yield f"<h2>Errors</h2>{_table(failures)}<h2>Types</h2>"
    for name, schema in named.items():
        if schema.get("properties") != {}:
            yield _section(name, schema.get("description", ""), _fields(schema) or [("=", _type(schema))])


def _section(title: str, text: str, rows: Iterable[tuple[str, str]]) -> str:
    return f"<section><h3>{escape(title)}</h3><p>{escape(text)}</p>{_table(rows)}</section>"


def _table(rows: Iterable[tuple[str, str]]) -> str:
    return "<table>" + "".join(f"<tr><th>{escape(name)}<td>{escape(text)}" for name, text in rows) + "</table>"


def _fields(record: Schema) -> list[tuple[str, str]]:
    rows: list[tuple[str, str]] = []
    for name, schema in record.get("properties", {}).items():
        default = f" = {json.dumps(schema['default'])}" if "default" in schema else " (optional)"
        rows.append((name, _type(schema) + ("" if name in record.get("required", ()) else default)))
    return rows


def _content(part: Schema) -> str:
    """Describe the type of a parameter, a request body or a response."""
    [media] = part["content"].values() if "content" in part else [part]
    return f"events of {_type(media['x-itemSchema'])}" if "x-itemSchema" in media else _type(media["schema"])


def _type(schema: Schema) -> str:
    if "$ref" in schema:
        return str(schema["$ref"]).rpartition("/")[2]
    if "enum" in schema:
        return " | ".join(map(json.dumps, schema["enum"]))
    if members := schema.get("anyOf") or schema.get("oneOf"):
        return " | ".join(map(_type, members))
    if "prefixItems" in schema:
        return f"[{', '.join(map(_type, schema['prefixItems']))}]"
    for inner in ("items", "additionalProperties"):
        if isinstance(schema.get(inner), dict):
            return f"{schema['type']} of {_type(schema[inner])}"
    return str(schema.get("format") or schema.get("contentEncoding") or schema.get("type", "any"))

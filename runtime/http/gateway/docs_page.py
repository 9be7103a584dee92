"""The page at ``/docs``: the OpenAPI document, with a form for each handler. It loads nothing else.

A browser cannot send a header when it opens an address. So one that `authenticate` refuses gets the page's frame
alone, which says nothing about the handlers. Its script takes the header, fetches the page with it, and shows the
``main`` element of the reply. The script is a fixed file, and all that varies is escaped text.
"""

import base64
import functools
import hashlib
from collections.abc import Iterable, Iterator, Mapping
from html import escape
from pathlib import Path

from starlette.responses import HTMLResponse

from .docs_types import alternatives, as_json, choices, description, example, field_text, name_of, type_text
from .json_types import Schema
from .problems import Problem

_PAGE = """<!doctype html><html lang="en"><meta charset="utf-8"><title>Actors</title>
<meta name="viewport" content="width=device-width, initial-scale=1"><link rel="icon" href="data:,">
<style>{style}</style><h1>Actors</h1>{sign_in}<p id="notice" role="status">{notice}</p><main>{main}</main>{script}"""
_SIGN_IN = """<p>Enter the header by which this gateway knows its users.</p><form id="sign-in">
<label>Header <input id="header-name" value="{name}" required autocapitalize="off"></label>
<label>Value <input id="header-value" type="password" placeholder="{hint}" required autocomplete="off"></label>
<button>Authorize</button></form>"""
_TRY = """<button>Send</button> <button type="button" class="stop" hidden>Stop</button></form>
<pre class="curl" aria-label="The same call with curl"></pre>
<p class="status" role="status"></p><pre class="reply"></pre>"""


def docs_page(document: Schema, *, has_script: bool) -> HTMLResponse:
    """Return the page for a user who is let in. Only a browser that opens it needs the script."""
    return _page(document, "\n".join(_sections(document)), has_script=has_script)


def sign_in_page(document: Schema, refusal: Problem) -> HTMLResponse:
    """Return the page without the handlers, with the status and the headers of a refusal."""
    return _page(document, "", has_script=True, notice=refusal.detail, status=refusal.status, headers=refusal.headers)


def _page(
    document: Schema,
    main: str,
    *,
    has_script: bool,
    notice: str = "",
    status: int = 200,
    headers: Mapping[str, str] | None = None,
) -> HTMLResponse:
    script = f'<script type="module">{_source("js")}</script>' if has_script else ""
    sign_in = _sign_in(document["components"].get("securitySchemes", {}).get("user"))
    html = _PAGE.format(style=_source("css"), sign_in=sign_in, notice=escape(notice), main=main, script=script)
    own = {"Content-Security-Policy": _policy(), "Cache-Control": "no-store"}
    return HTMLResponse(html, status, {**(headers or {}), **own})


@functools.cache
def _source(suffix: str) -> str:
    return Path(__file__).with_suffix(f".{suffix}").read_text("utf-8")


@functools.cache
def _policy() -> str:
    policy = ["default-src 'none'", "connect-src 'self'", "img-src data:"]
    policy += ["base-uri 'none'", "form-action 'none'", "frame-ancestors 'none'"]
    for tag, suffix in (("style", "css"), ("script", "js")):
        digest = hashlib.sha256(_source(suffix).encode()).digest()
        policy.append(f"{tag}-src 'sha256-{base64.b64encode(digest).decode()}'")
    return "; ".join(policy)


def _sign_in(scheme: Schema | None) -> str:
    if scheme is None:
        return ""
    if scheme.get("in") == "header":
        return _SIGN_IN.format(name=escape(scheme.get("name", "")), hint="")
    return _SIGN_IN.format(name="Authorization", hint=escape(f"{scheme.get('scheme', 'bearer').title()} …"))


def _sections(document: Schema) -> Iterator[str]:
    named = document["components"]["schemas"]
    root = document["servers"][0]["url"].rstrip("/")
    yield "<p>A POST takes its arguments as a JSON object, a GET in the query. A field that is optional may stay empty."
    yield f'To generate a client, use <a id="openapi" href="{escape(root)}/openapi.json">openapi.json</a>.</p>'
    # A run's address has a POST too, and is shown with its handler.
    handlers = {path: methods for path, methods in document["paths"].items() if "{id}" not in path}
    posts = [methods["post"] for methods in handlers.values()]
    for tag in document["tags"]:
        yield f"<h2>{escape(tag['name'])}</h2>{_paragraph(tag['description'])}"
        for path, methods in handlers.items():
            if methods["post"]["tags"] != [tag["name"]]:
                continue
            yield _handler(f"{', '.join(methods).upper()} {root}{path}", path, methods["post"], named)
            if run := document["paths"].get(f"{path}/runs/{{id}}"):
                operations = [(method.upper(), one["summary"]) for method, one in run.items()]
                operations.append(("GET ?approvals=true", run["get"]["x-approvals"]["summary"]))
                text = "A POST with Prefer: respond-async gives this address."
                yield _section(f"{root}{path}/runs/{{id}}", text, operations)
    failures = [(status, one["description"]) for status, one in posts[0]["responses"].items() if status >= "400"]
    yield f"<h2>Errors</h2>{_table(failures)}<h2>Types</h2>"
    bodies = {name_of(_schema_of(post["requestBody"])) for post in posts if "requestBody" in post}
    for name, schema in named.items():
        if name not in bodies and schema.get("properties") != {}:
            yield _section(name, schema.get("description", ""), _fields(schema) or [("=", type_text(schema))])


def _handler(title: str, path: str, post: Schema, named: Schema) -> str:
    key, *headers = post["parameters"]
    # A key that is not structured stands in the path as it is typed.
    key_attributes = 'data-place="key" required' + (
        _json_attributes(_schema_of(key), named) if "content" in key else ""
    )
    fields = [_label("{key}", type_text(_schema_of(key)), f"<input {key_attributes}>")]
    if "requestBody" in post:
        body = named[name_of(_schema_of(post["requestBody"]))]
        for name, schema in body["properties"].items():
            control = _control(name, schema, named, is_required=name in body.get("required", ()))
            fields.append(_label(name, field_text(body, name), control, description(schema)))
    header_fields = [
        _label(
            one["name"], "", f'<input data-place="header" name="{one["name"]}">', one["description"].replace("`", "")
        )
        for one in headers
    ]
    success = post["responses"].get("200", {}).get("content", {})
    if streams := "text/event-stream" in success:
        result = f"events of {type_text(success['text/event-stream']['x-itemSchema'])}"
    else:
        result = type_text(success["application/json"]["schema"]) if success else "no content"
    return (
        f'<section data-path="{escape(path)}"{" data-streams" if streams else ""}><h3>{escape(title)}</h3>'
        f'{_paragraph(post["description"])}<form autocapitalize="off" spellcheck="false">{"".join(fields)}'
        f"<p><code>→ {escape(result)}</code></p>"
        f"<details><summary>Headers</summary>{''.join(header_fields)}</details>{_TRY}</section>"
    )


def _control(name: str, schema: Schema, named: Schema, *, is_required: bool) -> str:
    """Return the element for an argument: a list of its values, a field for plain text, or one for JSON."""
    attributes = f'data-place="body" name="{escape(name)}"{" required" if is_required else ""}'
    members = alternatives(schema, named)
    if all(map(choices, members)):
        values = [as_json(value) for member in members for value in choices(member)]
        texts = map(escape, values if is_required else ["", *values])
        options = "".join(f'<option value="{text}">{text}</option>' for text in texts)
        return f"<select {attributes} data-json>{options}</select>"
    # Where a null may be needed, plain text cannot express it.
    kinds = ("string",) if is_required or "default" in schema else ("string", "null")
    if all(member.get("type") in kinds for member in members):
        return f'<input data-place="body" name="{escape(name)}"{" data-always" if is_required else ""}>'
    shape = example(schema, named)
    if isinstance(shape, dict | list):
        text = escape(as_json(shape)) if is_required else ""
        return f"<textarea {attributes}{_json_attributes(schema, named)}>{text}</textarea>"
    return f"<input {attributes}{_json_attributes(schema, named)}>"


def _json_attributes(schema: Schema, named: Schema) -> str:
    shape = schema.get("default", example(schema, named))
    # A number needs no hint, and 0 might break its constraints.
    hint = "" if schema.get("type") in ("integer", "number") else f"JSON, such as {as_json(shape)}"
    return f' data-json placeholder="{escape(hint)}"{_advice_attribute(schema, named)}'


def _advice_attribute(schema: Schema, named: Schema) -> str:
    """Return what a field for a number says about text that is not JSON. Quotes would not help there."""
    kinds = {member.get("type") for member in alternatives(schema, named)} - {"null"}
    if kinds == {"integer"}:
        return ' data-advice="Write a whole number in digits, such as 2."'
    if kinds in ({"number"}, {"integer", "number"}, {"number", "string"}):  # The last is a `Decimal`.
        return ' data-advice="Write a number in digits, such as 2.5."'
    return ""


def _label(name: str, kind: str, control: str, text: str = "") -> str:
    return f"<label><b>{escape(name)}</b> <code>{escape(kind)}</code>{control}<small>{escape(text)}</small></label>"


def _section(title: str, text: str, rows: Iterable[tuple[str, str]]) -> str:
    return f"<section><h3>{escape(title)}</h3>{_paragraph(text)}{_table(rows)}</section>"


def _paragraph(text: str) -> str:
    return f'<p class="text">{escape(text)}</p>'


def _table(rows: Iterable[tuple[str, str]]) -> str:
    return "<table>" + "".join(f"<tr><th>{escape(name)}<td>{escape(text)}" for name, text in rows) + "</table>"


def _fields(record: Schema) -> list[tuple[str, str]]:
    fields = record.get("properties", {}).items()
    return [(name, f"{field_text(record, name)}\n{description(one)}".rstrip()) for name, one in fields]


def _schema_of(part: Schema) -> Schema:
    """Return the type of a parameter or a request body."""
    schema: Schema = (part["content"]["application/json"] if "content" in part else part)["schema"]
    return schema

"""Joins the supervised actors of all nodes into the supervision tree."""

from collections.abc import Mapping, Sequence
from typing import TypedDict

from .shapes import SIBLINGS_MAX, SiblingGroup


class TreeRow(TypedDict):
    """One line of the tree, which is listed depth first. `actor` is None if the line counts several children."""

    depth: int
    actor: str | None
    class_name: str
    count: int
    state: str
    restarts: int
    node: str | None


class TreePart(TypedDict):
    """A node's answer to ``tree``."""

    total: int
    supervised: list[SiblingGroup]


def build_tree(supervised: Mapping[str, Sequence[SiblingGroup]]) -> list[TreeRow]:
    """Return the tree, given each node's part. Keyed supervisors, and those of silent nodes, are further roots."""
    families: dict[tuple[str, str], list[tuple[str, SiblingGroup]]] = {}
    for node, parts in supervised.items():
        for part in parts:
            families.setdefault((part["supervisor"], part["class_name"]), []).append((node, part))
    children: dict[str, list[TreeRow]] = {}
    for (supervisor, class_name), family in sorted(families.items()):
        children.setdefault(supervisor, []).extend(_lines(class_name, family))
    listed = {row["actor"] or row["class_name"] for rows in children.values() for row in rows}
    roots = children.pop("root", [])
    for name in children:
        class_name = name.partition("(")[0]
        if name not in listed and class_name not in listed:
            roots.append(_line(name, class_name.partition("[")[0], "keyed" if "[" in class_name else "unknown"))
    tree: list[TreeRow] = []
    pending = roots[::-1]
    while pending:
        tree.append(row := pending.pop())
        for child in reversed(children.pop(row["actor"] or "", [])):
            pending.append({**child, "depth": row["depth"] + 1})
    return tree


def _lines(class_name: str, family: list[tuple[str, SiblingGroup]]) -> list[TreeRow]:
    count = sum(part["count"] for _, part in family)
    listed = sorted(((row, node) for node, part in family for row in part["listed"]), key=lambda one: one[0]["actor"])
    if count > min(SIBLINGS_MAX, len(listed)):
        inactive = sum(part["inactive"] for _, part in family)
        restarts = sum(part["restarts"] for _, part in family)
        return [{**_line(None, class_name, f"{inactive:,} down" if inactive else "active", restarts), "count": count}]
    return [
        _line(row["actor"], class_name, "waiting")
        if "waits_for" in row
        else _line(row["actor"], class_name, row["state"], row["restarts"], node)
        for row, node in listed
    ]


def _line(actor: str | None, class_name: str, state: str, restarts: int = 0, node: str | None = None) -> TreeRow:
    return TreeRow(depth=0, actor=actor, class_name=class_name, count=1, state=state, restarts=restarts, node=node)

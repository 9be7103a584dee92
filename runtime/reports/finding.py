"""A finding: one thing that needs attention. `attention` and `job_attention` have the rules that produce them."""

from __future__ import annotations

from typing import TypedDict


class Attention(TypedDict):
    """One finding. `rule` names the rule for programs, `what` is the headline, and `detail` the advice."""

    rule: str
    grave: bool
    what: str
    detail: str
    node: str | None
    actor: str | None


def finding(
    rule: str, what: str, detail: str, node: str | None = None, actor: str | None = None, *, grave: bool = False
) -> Attention:
    """Return a finding."""
    return {"rule": rule, "grave": grave, "what": what, "detail": detail, "node": node, "actor": actor}

"""The dashboard's script is shortened by patterns, which would silently change a literal that they do not know."""

import re
from pathlib import Path

import pytest

from ringcast.runtime.http import dashboard


def unknown_literals(script: str) -> list[str]:
    """Return the signs of literals that the patterns miss, or of which they match only a part."""
    pattern = dashboard._NEEDLESS["js"]
    literals = [match["literal"] for match in pattern.finditer(script) if match["literal"]]
    cut_templates = [text for text in literals if text.startswith("`") and text.count("{") != text.count("}")]
    cut_at_escapes = [text for text in literals if text[-2] == "\\"]
    # Outside the literals and comments, a slash must be a division, which has a space on each side.
    code = pattern.sub(lambda match: " " if match[0].isspace() else "_", script)
    return cut_templates + cut_at_escapes + re.findall(r"""['"`]|(?<! )/|/(?! )""", code)


def test_the_script_has_only_literals_that_stay_unchanged() -> None:
    assert unknown_literals(Path(dashboard.__file__).with_name("page.js").read_text("utf-8")) == []


@pytest.mark.parametrize("script", ["f('a, b')", "f(`a ${g(`b, c`)}`)", r'f("a\", b\"")', "return /a, b/;"])
def test_other_literals_are_noticed(script: str) -> None:
    assert unknown_literals(script)

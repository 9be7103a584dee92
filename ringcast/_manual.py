"""Finds the manual, which a wheel has inside the package, and a checkout has beside it."""

import os


def where_to_read() -> str:
    """Return the lines that end ``ringcast --help`` and the package's docstring."""
    root = os.path.dirname(os.path.abspath(__file__))
    if not os.path.isdir(os.path.join(root, "docs")):
        # An editable install reaches the checkout's package through a link.
        root = os.path.dirname(os.path.realpath(root))
    manual = os.path.join(root, "docs")
    if not os.path.isdir(manual):  # tools that freeze an application copy only the code
        return "This installation of ringcast does not include the manual."
    entry_page = os.path.join(root, ".agents", "skills", "ringcast", "SKILL.md")
    return (
        "The manual, with the pages that messages name, is in this folder:\n"
        f"  {manual}\n"
        "Coding assistants should read this page first:\n"
        f"  {entry_page}"
    )

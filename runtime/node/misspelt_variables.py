"""Refuses a variable whose name is nearly that of a setting, because the node would run without that setting.

Any other unknown name is ignored. It may belong to the application, or to a later release that was rolled back.
"""

import difflib
import re
from collections.abc import Collection, Mapping

from ringcast._typed_text import unquoted
from ringcast.errors import ConfigError
from ringcast.security.variables import KNOWN

_PREFIX = "RINGCAST_"

_SERVICE_LINK = re.compile(r"_SERVICE_(HOST|PORT)|_PORT(_\d+_|$)")
"""Kubernetes sets such variables for each Service, whose name may begin with ``ringcast``."""

_FILLER = re.compile(r"_(URL|URI|DSN|NAME|PATH|FILE|DIR|DIRECTORY|FOLDER|LEVEL|ADDR|ADDRESS)$")
"""A last word that only says what kind of value a setting has, and so is easily added or forgotten."""

_DECLARED_DEVICE = re.compile(r"^gpu:|:.*=", re.IGNORECASE)
"""Tells a declaration, such as ``gpu:0`` or ``camera:0=1``, from the bare id that a worker passes to its children."""

_MEANT_INSTEAD = {"RINGCAST_SEED": "RINGCAST_DISCOVERY=seeds:HOST:PORT", "RINGCAST_DEVICE": "RINGCAST_DEVICES"}
"""Nobody sets these two for a node, so a similar name stands for something else."""

_OWN_MEANING = frozenset({_PREFIX + "HOST"})
"""Near to a setting, but usually an application's own variable: here the address of a node."""

_SIMILARITY_MIN = 0.8


def refuse_misspelt(environment: Mapping[str, str], given_in_code: Collection[str]) -> None:
    """Raise `ConfigError` for a misspelt variable. Its value is not repeated, because it may be a secret.

    Args:
        environment: The environment variables.
        given_in_code: The variables for which the node has an argument.
    """
    present = {name for name in environment if name.startswith(_PREFIX) and unquoted(environment[name])}
    settled = {*present, *given_in_code}
    for name in sorted(present - KNOWN - _OWN_MEANING):
        if not _SERVICE_LINK.search(name) and (known := _known_like(name, settled)) is not None:
            raise ConfigError(
                f"{name} is not a ringcast variable: did you mean {_MEANT_INSTEAD.get(known, known)}? "
                "Correct its name, or unset it"
            )
    if "RINGCAST_DEVICES" not in settled and _DECLARED_DEVICE.search(unquoted(environment.get("RINGCAST_DEVICE", ""))):
        raise ConfigError(
            "RINGCAST_DEVICE tells a worker its device, and declares none: did you mean RINGCAST_DEVICES?"
        )


def _known_like(name: str, settled: Collection[str]) -> str | None:
    """Return the known variable that a name was meant as, if any."""
    synonyms = sorted(known for known in KNOWN if _FILLER.sub("", known) == _FILLER.sub("", name.upper()))
    if synonyms and name.upper() not in KNOWN:
        # The application may read this one itself, such as RINGCAST_STORE_URL, and pass it as store=.
        return None if any(known in settled for known in synonyms) else synonyms[-1]
    # A whole further word, as in RINGCAST_SECRET_ARN, is no slip of the fingers.
    by_letters = {_letters(known): known for known in KNOWN if not _words(known) < _words(name)}
    letters = _letters(name)
    similar = difflib.get_close_matches(letters, by_letters, 1, _SIMILARITY_MIN)
    swapped = [other for other in by_letters if sorted(other) == sorted(letters)]
    return next((by_letters[other] for other in similar + swapped), None)


def _words(name: str) -> set[str]:
    return set(name.upper().split("_"))


def _letters(name: str) -> str:
    return name.removeprefix(_PREFIX).replace("_", "").upper()  # With their prefix, all names would be similar.

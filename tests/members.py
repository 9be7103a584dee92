"""Member records for tests of the protocol's cores, with the features that every real node announces."""

from __future__ import annotations

from dataclasses import replace

from ringcast.discovery.features import (
    FORMER,
    HOLDS,
    HOST,
    HOSTING,
    MACHINE,
    PATHS,
    RELEASE,
    ROLE,
    feature_list,
)
from ringcast.discovery.member import Member
from ringcast.discovery.window import THIS_RELEASE

LISTED = feature_list([f"{RELEASE}={THIS_RELEASE}"])
"""The value of `HOLDS` by which a member says that it runs this release."""


def real(member: Member) -> Member:
    """Return a record with the usual features beside its own. Unless it names a machine, it has one to itself."""
    usual = {ROLE: HOST, MACHINE: member.id, FORMER: "", PATHS: "", HOSTING: "", HOLDS: LISTED}
    return replace(member, features={**usual, **member.features})

"""The private names of the standard library."""

from __future__ import annotations

import dataclasses
import enum
import ssl
import traceback

from ringcast.interpreter.standard_library import (
    GENERATED_GETSTATE,
    cached_members,
    change_message,
    inner_tls_object,
)


def test_a_frozen_dataclass_with_slots_has_the_generated_getstate() -> None:
    @dataclasses.dataclass(frozen=True, slots=True)
    class Point:
        x: int

    assert Point.__getstate__ is GENERATED_GETSTATE


def test_a_combination_of_flags_is_cached_once_it_was_made() -> None:
    class Right(enum.Flag):
        READ = 1
        WRITE = 2

    assert 3 not in cached_members(Right)
    assert Right(3) is cached_members(Right)[3]


def test_the_inner_tls_object_reads_and_writes() -> None:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_hostname="x")
    inner = inner_tls_object(tls)
    assert inner is not tls
    assert {"read", "write"} <= set(dir(inner))


def test_the_message_of_a_traceback_is_changed() -> None:
    printed = traceback.TracebackException(ValueError, ValueError("quiet"), None)
    change_message(printed, str.upper)
    assert list(printed.format()) == ["ValueError: QUIET\n"]

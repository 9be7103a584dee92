"""Checks of a Redis server's version and settings, and advice for its error messages.

Compatible servers (Valkey, KeyDB, Dragonfly and others) report a Redis version, sometimes an older one than they
support. The version check is skipped for a server that also reports a version of its own.

References:
    Redis documentation, "INFO", "Redis persistence", "Key eviction".
"""

import os
import re
from collections.abc import Mapping

from ringcast._typed_text import parse_switch, unquoted
from ringcast.errors import ConfigError

OLDEST = 6, 2
"""The first Redis version with ``SET … PXAT`` and ``ZRANGE … BYSCORE``."""

_STANDARD_VERSIONS = frozenset({"redis_version", "gcc_version"})

_SAFE = {"appendonly": "yes", "appendfsync": "always", "maxmemory-policy": "noeviction"}
"""The settings that a server needs to keep every acknowledged write."""

_SAFE_DEFAULTS = {"no-appendfsync-on-rewrite": "no"}
"""Further required settings. These are Redis' defaults, so they are assumed where a server hides them."""

SETTINGS = (*_SAFE, *_SAFE_DEFAULTS, "maxmemory")
"""The settings that the checks read."""

_ADVICE = (
    (
        ("OOM", "maxmemory"),
        "the server's memory is full: raise its maxmemory, or free memory by consuming or clearing queues and dicts",
    ),
    (
        ("CERTIFICATE_VERIFY_FAILED",),
        "add ?ssl_ca_certs=FILE with the host's CA. If it has none, as Heroku, ?ssl_cert_reqs=none trusts any server",
    ),
    (("READONLY", "read only replica"), "the server is a read-only replica: use the address of its master"),
    (
        ("NOPERM", "no permissions", "permission", "can't run this command"),
        "give the user of the address all commands but the administrative ones, on all keys that begin with ringcast: "
        "(ACL SETUSER … ~ringcast:* +@all -@admin -@dangerous +info)",
    ),
    (("LOADING", "loading the dataset"), "the server has just started: try again shortly"),
    (("CROSSSLOT", "same slot", "MOVED", "not support"), "a Redis Cluster cannot be used: name a single server"),
    (
        ("PXAT", "BYSCORE", "syntax error", "nknown"),
        "the store needs Redis 6.2 or later, or what is compatible with it",
    ),
)
"""Pairs of substrings to find in an error message and the advice to append."""


def parse_info(text: str) -> dict[str, str]:
    """Parse an INFO response. Settings also appear under their CONFIG names."""
    info: dict[str, str] = {}
    for line in text.splitlines():
        name, colon, value = line.partition(":")
        if colon and not name.startswith("#"):
            info[name] = value.strip()
    if "aof_enabled" in info:
        info["appendonly"] = "yes" if info["aof_enabled"] == "1" else "no"
    if "maxmemory_policy" in info:
        info["maxmemory-policy"] = info["maxmemory_policy"]
    return info


def why_unusable(info: Mapping[str, str]) -> str:
    """Return why a server cannot keep durable state and how to fix that, or an empty string if it can."""
    version = info.get("redis_version", "")
    numbers = tuple(int(part) for part in re.findall(r"\d+", version)[:2])
    is_another = any(name.endswith("_version") and name not in _STANDARD_VERSIONS for name in info)
    if numbers and numbers < OLDEST and not is_another:
        return f"is Redis {version}, and the store needs {'.'.join(map(str, OLDEST))} or later: use a newer server"
    if info.get("cluster_enabled") == "1" or info.get("redis_mode") == "cluster":
        return (
            "is a Redis Cluster (cluster-enabled yes), where a row and its replies would lie on different servers: use "
            "a single server with replicas, or postgresql://"
        )
    if info.get("role") == "slave":
        master = f"{info.get('master_host', '?')}:{info.get('master_port', '?')}"
        return f"is a replica, and what is written to it is lost: use its master, {master}"
    # An evicted row looks like a new actor, so the loss would go unnoticed. The volatile-* policies evict only replies.
    policy = info.get("maxmemory-policy", "")
    if policy.startswith("allkeys-") and info.get("maxmemory") != "0":
        return (
            "deletes saved actors when its memory is full: set maxmemory-policy noeviction "
            f"(it is {policy}), or use another server"
        )
    return ""


def is_durability_required() -> bool:
    """Return False if ``RINGCAST_STORE_DURABLE`` accepts a loss of data. Raise `ConfigError` for an invalid value."""
    value = unquoted(os.environ.get("RINGCAST_STORE_DURABLE", "")) or "yes"
    try:
        return parse_switch(value)
    except ValueError:
        raise ConfigError(f"RINGCAST_STORE_DURABLE={value!r}: it takes yes or no, or 1 or 0") from None


def why_lossy(info: Mapping[str, str]) -> str:
    """Return how a server is known to lose more than its last second of saves and what to do, or an empty string."""
    harms: list[str] = []
    settings: list[str] = []
    if info.get("appendonly") == "no" and info.get("loading", "0") == "0":  # A loading server always says no.
        harms.append("loses every save since its last snapshot in a crash (appendonly no)")
        settings.append("appendonly yes")
    policy = info.get("maxmemory-policy", "")
    if policy.startswith("volatile-") and info.get("maxmemory", "0") != "0":
        harms.append(f"evicts stored replies, so that a retried call runs twice (maxmemory-policy {policy})")
        settings.append("maxmemory-policy noeviction")
    if not harms:
        return ""
    return (
        f"{', and '.join(harms)}: set {' and '.join(f'`{one}`' for one in settings)} in its redis.conf, or in your "
        "provider's settings for a hosted server. If the provider does not offer that, use postgresql://. "
        "To accept such losses, set RINGCAST_STORE_DURABLE=no"
    )


def unsafe_settings(info: Mapping[str, str]) -> list[str]:
    """Return a correction for each setting that is known to be unsafe."""
    required = _SAFE | _SAFE_DEFAULTS
    return [f"{name} {safe} (it is {info[name]})" for name, safe in required.items() if info.get(name, safe) != safe]


def describe_risks(info: Mapping[str, str]) -> str:
    """Return a message about unsafe settings, hidden settings and replicas, or an empty string if there are none."""
    found = unsafe_settings(info)
    hidden = [f"{name} {safe}" for name, safe in _SAFE.items() if name not in info]
    messages: list[str] = []
    if found:
        messages.append(f"this Redis server may lose acknowledged state: set {', '.join(found)}, or use postgresql://")
    if hidden:
        messages.append(
            f"this Redis server does not tell all of its settings: make sure that it has {', '.join(hidden)}"
        )
    if info.get("connected_slaves", "0") != "0":
        messages.append(
            "this Redis server replicates asynchronously (replicaof): a failover may lose acknowledged state"
        )
    return "; ".join(messages)


def advice(text: str) -> str:
    """Return an error message with advice appended, if there is any."""
    for words, what in _ADVICE:
        if any(word in text for word in words):
            return f"{text.rstrip('.')}; {what}"
    return text


def is_full(text: str) -> bool:
    """Return whether an error message means that the server has reached its ``maxmemory``."""
    return "used memory > 'maxmemory'" in text


def is_read_only(text: str) -> bool:
    """Return whether an error message means that the server is a read-only replica."""
    return "READONLY" in text or "read only replica" in text

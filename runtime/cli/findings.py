"""Turns the results of `ringcast doctor`'s checks into findings with suggested fixes.

The network checks are in `network_interfaces`, `announcements` and `probes`. `findings` runs them, and the ``about_*``
functions interpret the results.
"""

import asyncio
import contextlib
import enum
import math
import platform
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass

import ringcast
from ringcast._typed_text import unquoted
from ringcast.errors import ConfigError
from ringcast.security.generated_secrets import project_advice, project_folder
from ringcast.security.redaction import shown, shown_address
from ringcast.security.trust import Trust
from ringcast.security.variables import KNOWN

from ...discovery.transport.address import is_loopback, is_wildcard, split_address
from ..clients.announcements import Announced, announcements
from ..reports.decider import decider_of
from ..reports.throttling import THROTTLED, THROTTLING_ADVICE, throttling_text
from ..transport.frames import PROTOCOL
from .inquiry import Answer
from .network_interfaces import Interface, interfaces, multicast_fails
from .probes import DatagramResult, Examined, ProbeFailure, examine, try_datagrams
from .survival import statements

SKEW_WARNS = 1.0
SKEW_FAILS = 3600.0
"""Maximum clock skew in seconds: certificates are backdated by one hour."""

_PATHS = frozenset(
    {"RINGCAST_SECRET_FILE", "RINGCAST_STORE", "RINGCAST_TLS_CA", "RINGCAST_TLS_CERT", "RINGCAST_TLS_KEY"}
)
"""Variables that take a path or URL, but may be set to a secret by mistake."""

_Probed = tuple[Examined | ProbeFailure, DatagramResult | str | None]


class Level(enum.StrEnum):
    """The severity of a finding."""

    OK = "ok"
    WARNING = "warning"
    PROBLEM = "problem"


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check.

    Attributes:
        level: The severity.
        about: The subject, such as ``interface eth0 (10.0.0.5)``.
        found: The observation.
        todo: The suggested fix; empty if none is needed.
    """

    level: Level
    about: str
    found: str
    todo: str = ""

    def shown(self) -> dict[str, str]:
        """Return the finding as a dict for JSON output."""
        return {name: str(value) for name, value in asdict(self).items()}


async def findings(
    trust: Trust,
    addresses: Sequence[str],
    on: Sequence[Interface],
    environment: Mapping[str, str],
    *,
    seconds: float,
    limit: float,
) -> list[Finding]:
    """Run all checks and return their findings.

    Args:
        trust: The command's certificate and trusted CAs.
        addresses: Nodes to examine, in addition to announced nodes and the members in their views.
        on: The interfaces to test and listen on.
        environment: The environment variables.
        seconds: How long to listen for announcements.
        limit: Timeout in seconds for each step of examining a node.
    """
    found = [*about_environment(environment), about_secret(trust)]
    failed = await asyncio.gather(*(multicast_fails(interface.address) for interface in on))
    found += about_interfaces(dict(zip(on, failed, strict=True)), interfaces())
    usable = [interface.address for interface, reason in zip(on, failed, strict=True) if reason is None]
    announced = await _listen(usable, seconds)
    found += about_announcements(announced, trust.tags, bool(usable))
    ours = [one.address for one in announced if one.tag in trust.tags]
    examined = await _examine(trust, [*addresses, *ours], limit)
    for address, (what, datagrams) in examined.items():
        found += about_node(trust, address, what, datagrams)
    replies = {at: what.status for at, (what, _) in examined.items() if isinstance(what, Examined)}
    found += [*about_views(replies), *about_decider(replies)]
    if not examined:
        found.append(
            Finding(
                Level.PROBLEM,
                "nodes",
                "there is none to examine: no node announces itself with this secret and cluster",
                "start one with `ringcast up`, or name one: ringcast doctor --node HOST:PORT"
                + ("" if trust.is_named else project_advice(trust.cluster)),
            )
        )
    return found


async def _listen(usable: Sequence[str], seconds: float) -> list[Announced]:
    heard: dict[Announced, None] = {}
    if not usable:
        return []
    with contextlib.suppress(TimeoutError, OSError):  # OSError: an interface disappeared after its test
        async with announcements(usable) as found, asyncio.timeout(seconds):
            while True:
                heard[await found.get()] = None
    return list(heard)


async def _examine(trust: Trust, addresses: Sequence[str], limit: float) -> dict[str, _Probed]:
    """Examine the addresses, then every other member that the examined nodes report."""
    seen: dict[str, _Probed] = {}
    while new := [address for address in dict.fromkeys(addresses) if address not in seen]:
        each = await asyncio.gather(*(_examine_one(trust, address, limit) for address in new))
        seen.update(zip(new, each, strict=True))
        known = [what.status for what, _ in each if isinstance(what, Examined)]
        ids = {what.status["id"] for what, _ in seen.values() if isinstance(what, Examined)}
        addresses = [member["address"] for status in known for member in status["members"] if member["id"] not in ids]
    return seen


async def _examine_one(trust: Trust, address: str, limit: float) -> _Probed:
    what = await examine(trust, address, limit)
    if isinstance(what, ProbeFailure):
        return what, None
    try:
        return what, await try_datagrams(trust, address, what.status, limit)
    except (OSError, ValueError, EOFError, TimeoutError) as error:
        return what, str(error) or type(error).__name__


# ---- interpreting the results ----------------------------------------------------------------------


def about_environment(environment: Mapping[str, str]) -> Iterator[Finding]:
    """Report the ``RINGCAST_*`` variables that are set, because they are easily forgotten."""
    for name in sorted(KNOWN.intersection(environment)):
        about = f"variable {name}"
        if name == "RINGCAST_SECRET":
            yield Finding(
                Level.WARNING,
                about,
                "holds the secret: other processes of this user, and crash reports, can show it",
                "prefer RINGCAST_SECRET_FILE and a private file",
            )
        elif not unquoted(environment[name]):
            yield Finding(Level.OK, about, "is empty, which means the same as not set")
        elif _may_be_secret(name, environment[name]):
            yield Finding(Level.OK, about, "is set")
        elif name in _PATHS:
            yield Finding(Level.OK, about, f"is {shown(environment[name])}")
        else:
            yield Finding(Level.OK, about, f"is {shown_address(environment[name])!r}")


def _may_be_secret(name: str, value: str) -> bool:
    if name.startswith("RINGCAST_DEVICE"):
        return "://" in value  # Any part of a camera's URL may be its password.
    return name in ("RINGCAST_TASK_HASH_SEED", "RINGCAST_HTTP_TOKEN_FILE")  # secret, or perhaps the token itself


def about_secret(trust: Trust) -> Finding:
    """Report this process's key ids and versions."""
    about = f"this side, cluster {trust.cluster!r}"
    keys = f"it signs with key {trust.signing} and accepts {', '.join(trust.accepted)}"
    this = f"ringcast {ringcast.__version__}, protocol {_numbers(PROTOCOL)}, Python {platform.python_version()}"
    if trust.is_named:
        return Finding(Level.OK, about, f"{keys}; {this}")
    owner = f"the project {project_folder()}" if trust.is_of_project else "this user"
    return Finding(
        Level.OK,
        about,
        f"{keys}, from the secret that was made for {owner}; {this}",
        "to run nodes on several machines, create a secret with `ringcast secret new FILE` and copy it to each",
    )


def about_interfaces(tried: Mapping[Interface, str | None], known: Collection[Interface]) -> Iterator[Finding]:
    """Report each multicast test (None means success), and warn if the machine has only loopback interfaces."""
    for interface, reason in tried.items():
        about = f"interface {interface.name} ({interface.address})"
        if reason is None:
            yield Finding(Level.OK, about, "multicast works: the test query looped back")
        else:
            yield Finding(
                Level.WARNING,
                about,
                f"no multicast: {reason}",
                "zeroconf cannot discover nodes on this interface; is it up, and does a firewall drop UDP port 5353? "
                "Otherwise configure discovery with --seed HOST:PORT, or --dns",
            )
    if all(is_loopback(interface.address) for interface in known):
        yield Finding(
            Level.WARNING,
            "interfaces",
            "only the loopback exists: no other machine can be reached",
            "connect this machine, or this container, to a network",
        )


def about_announcements(announced: Collection[Announced], tags: Collection[str], can_hear: bool) -> Iterator[Finding]:
    """Report the announced nodes, and whether they share this secret and cluster name."""
    if not can_hear:
        return
    ours = sorted(one.address for one in announced if one.tag in tags)
    others: dict[str, list[str]] = {}
    for one in announced:
        if one.tag not in tags:
            others.setdefault(one.tag, []).append(one.address)
    if ours:
        yield Finding(Level.OK, "announcements", f"with this secret and cluster: {', '.join(ours)}")
    else:
        yield Finding(
            Level.WARNING,
            "announcements",
            "no node announces itself with this secret and cluster",
            "zeroconf works within one network segment only; across segments, configure discovery with --seed or --dns",
        )
    for tag, addresses in sorted(others.items()):
        yield Finding(
            Level.WARNING,
            f"announcements {tag[:8]}…",
            f"{', '.join(sorted(addresses))} announce themselves under another secret, or as another cluster; which of "
            "the two differs is not visible in an announcement",
            "if they should join this cluster, compare their --cluster, and `ringcast secret show` on both machines; "
            f"`ringcast doctor --node {min(addresses)}` says more",
        )


def about_node(
    trust: Trust, address: str, what: Examined | ProbeFailure, datagrams: DatagramResult | str | None
) -> Iterator[Finding]:
    """Report on one node, listing problems in the order in which they must be fixed."""
    about = f"node {address}"
    if isinstance(what, ProbeFailure):
        yield Finding(Level.PROBLEM, about, what.found, what.todo)
        return
    status = what.status
    about = f"node {status['id']} ({address})"
    leaving = any(member["id"] == status["id"] and member["leaving"] for member in status["members"])
    if status["ready"] or leaving:
        yield Finding(Level.OK, about, "TCP and TLS work: it has this secret and cluster")
    elif status["stands_by"]:
        todo = (
            "if it names addresses, run `ringcast doctor --node ADDRESS` on its machine to see why they do not answer"
        )
        yield Finding(Level.WARNING, about, f"answers, and stands by: it waits for {status['waits_for']}", todo)
    else:
        awaited = status["waits_for"]
        state = f"waits for {awaited}" if awaited else "it is joining or leaving"
        yield Finding(
            Level.WARNING,
            about,
            f"answers, and is not ready: {state}",
            "run this command again shortly; if it is still not ready, read its log",
        )
    yield from _about_datagrams(about, datagrams)
    yield from _about_clock(about, what.skew)
    yield from _about_cpu_limit(about, status["stats"])
    yield from _about_preloading(about, status["preload_refusal"])
    yield from _about_gpus(about, what.absent_gpus)
    yield from _about_keys(trust, about, status["secret"])
    yield from _about_versions(about, status["versions"])
    yield from _about_address(about, address, status)


def _about_datagrams(about: str, datagrams: DatagramResult | str | None) -> Iterator[Finding]:
    if datagrams is None:
        return
    if isinstance(datagrams, str):
        yield Finding(Level.WARNING, about, f"UDP could not be tested: {datagrams}", "try again")
    elif datagrams.there and datagrams.back:
        yield Finding(Level.OK, about, "UDP works, there and back")
    else:
        what = "UDP does not arrive there" if not datagrams.there else "UDP from there does not arrive here"
        yield Finding(
            Level.PROBLEM,
            about,
            "TCP works and UDP does not, in either direction" if not (datagrams.there or datagrams.back) else what,
            "open UDP, too, on the port that is open for TCP, both ways: in firewalls, security groups, a container's "
            "ports",
        )


def _about_clock(about: str, skew: float) -> Iterator[Finding]:
    size = abs(skew)
    way = "ahead of" if skew > 0 else "behind"
    found = f"its clock is {size:.1f} s {way} this machine's"
    todo = "set the clocks of both machines (NTP)"
    if not math.isfinite(size) or size > SKEW_FAILS:
        yield Finding(Level.PROBLEM, about, f"{found}: certificates are refused at this clock skew", todo)
    elif size > SKEW_WARNS:
        yield Finding(Level.WARNING, about, f"{found}; over an hour certificates are refused", todo)
    else:
        yield Finding(Level.OK, about, "its clock agrees with this machine's")


def _about_cpu_limit(about: str, stats: Mapping[str, float]) -> Iterator[Finding]:
    limit = stats["cpu_limit"]
    throttled = stats["cpu_throttled"]
    if throttled >= THROTTLED:
        yield Finding(Level.WARNING, about, f"it {throttling_text(limit, throttled)}", THROTTLING_ADVICE)
    elif limit:
        yield Finding(Level.OK, about, f"it {throttling_text(limit, throttled)}")


def _about_preloading(about: str, refusal: str | None) -> Iterator[Finding]:
    if refusal:
        todo = "start threads and open connections in job_initializer or on first use, and restart the node"
        yield Finding(Level.WARNING, about, f"preload_jobs has no effect, because {refusal}", todo)


def _about_gpus(about: str, absent: Sequence[str]) -> Iterator[Finding]:
    if absent:
        yield Finding(
            Level.PROBLEM,
            about,
            f"it declares {', '.join(absent)}, which its machine does not have, so work there fails or uses the CPU",
            "declare only what `nvidia-smi -L` lists there; check the driver, and that a container is given the GPU",
        )


def _about_keys(trust: Trust, about: str, secret: Mapping[str, object]) -> Iterator[Finding]:
    theirs = list(_texts(secret["accepts"]))
    ours = list(trust.accepted)
    if set(theirs) != set(ours) or secret["signs"] != trust.signing:
        yield Finding(
            Level.WARNING,
            about,
            f"it signs with key {secret['signs']} and accepts {', '.join(theirs)}; this side signs with "
            f"{trust.signing} and accepts {', '.join(ours)}",
            "a key is being changed: give both the same file before the next `ringcast secret rotate`",
        )


def _about_versions(about: str, versions: Mapping[str, object]) -> Iterator[Finding]:
    low, high = (int(number) for number in _texts(versions["protocol"]))
    if low > PROTOCOL[1] or high < PROTOCOL[0]:
        yield Finding(
            Level.PROBLEM,
            about,
            f"it speaks protocol {_numbers((low, high))}, and this side {_numbers(PROTOCOL)}",
            "install the same version of ringcast on both",
        )
    theirs = str(versions["ringcast"])
    python = str(versions["python"])
    if theirs != ringcast.__version__:
        what = f"it runs ringcast {theirs}, and this side {ringcast.__version__}"
        yield Finding(Level.WARNING, about, what, "run the same version everywhere, once the upgrade is complete")
    if python.split(".")[:2] != platform.python_version().split(".")[:2]:
        yield Finding(
            Level.WARNING,
            about,
            f"it runs Python {python}, and this side {platform.python_version()}",
            "pickled values may be incompatible: use the same minor version of Python on all nodes",
        )


def _about_address(about: str, address: str, status: Answer) -> Iterator[Finding]:
    host = split_address(status["address"])[0]
    here = split_address(address)[0]
    if is_loopback(here) or is_wildcard(here) or status["address"] == address:
        return
    if is_loopback(host):
        yield Finding(
            Level.PROBLEM,
            about,
            f"it tells others to dial {status['address']}, which is a loopback address",
            "give it --advertise HOST:PORT, with the address by which others reach it",
        )
    else:
        yield Finding(
            Level.WARNING,
            about,
            f"it was reached at {address}, and tells others to dial {status['address']}",
            "if other nodes cannot reach it there, start it with --advertise HOST:PORT",
        )


def about_views(replies: Mapping[str, Answer]) -> Iterator[Finding]:
    """Report whether the responding nodes agree on the membership."""
    if all(status["stands_by"] for status in replies.values()):
        return
    views: dict[str, list[str]] = {}
    for status in {status["id"]: status for status in replies.values()}.values():
        members = ", ".join(sorted(member["id"] for member in status["members"]))
        views.setdefault(f"{status['view']['lineage']}/{status['view']['number']} ({members})", []).append(status["id"])
    if len(views) == 1:
        yield Finding(Level.OK, "views", f"all that answer are in view {next(iter(views))}")
    elif views:
        each = "; ".join(f"{', '.join(sorted(ids))}: view {view}" for view, ids in sorted(views.items()))
        yield Finding(
            Level.PROBLEM,
            "views",
            f"the nodes do not agree on who is in the cluster: {each}",
            "run this command again shortly; if this persists, see the findings above for the cause",
        )


def about_decider(replies: Mapping[str, Answer]) -> Iterator[Finding]:
    """Report who decides which nodes serve, and which losses the cluster would survive."""
    for one in statements(decider_of(replies.values())):
        yield Finding(Level.WARNING if one.todo else Level.OK, one.about, one.found, one.todo)


def _texts(values: object) -> Iterator[str]:
    if not isinstance(values, Iterable):
        raise ConfigError(f"a node sent a malformed report: it has answered {values!r}, where a list was expected")
    for value in values:  # pyright: ignore[reportUnknownVariableType]
        yield str(value)  # pyright: ignore[reportUnknownArgumentType]


def _numbers(protocol: Sequence[int]) -> str:
    low, high = protocol
    return str(low) if low == high else f"{low} to {high}"

"""`RestartNote`: what one process of a worker passes to the next, and the rule for a release that keeps crashing.

The note travels through the supervisor, which also knows how the process has ended. So a power cut counts as no crash.
No I/O and no clock.
"""

from dataclasses import dataclass, field

from .release import CodeRelease

CRASHES_MAX = 2
"""After so many early crashes in a row, a worker starts without its release. The next deployment can then reach it."""

EARLY = 60.0
"""For how many seconds after a worker was ready a crash counts as early."""


@dataclass(slots=True)
class RestartNote:
    """What a worker knows from its previous process.

    Attributes:
        worker: A name by which the command recognises the worker, whose id may change.
        target: The `CodeRelease.feature` of the release to start with. If empty, that is the folder's current one.
        is_orderly: Whether the process has decided to restart. If not, `target` is the release that it has run.
        port: The port on which it has listened, or 0.
        peers: The addresses of the other members.
        failures: Why releases do not run here, by their digests.
        crashes: How many early crashes in a row each release has had, by its digest.
    """

    worker: str
    target: str = ""
    is_orderly: bool = False
    port: int = 0
    peers: list[str] = field(default_factory=list[str])
    failures: dict[str, str] = field(default_factory=dict[str, str])
    crashes: dict[str, int] = field(default_factory=dict[str, int])

    def count_exit(self, exit_code: int, seconds: float) -> tuple[str, str] | None:
        """Count the end of a process that was ready for `seconds`. Return the digest to give up, and why, if any."""
        release = CodeRelease.parse(self.target)
        if release is None or self.is_orderly or exit_code == 0:
            return None
        crashes = self.crashes.get(release.digest, 0) + 1 if seconds < EARLY else 0
        self.crashes[release.digest] = crashes
        if crashes < CRASHES_MAX:
            return None
        return release.digest, f"its process keeps ending soon after its start, the last time with code {exit_code}"

    def forgive(self, digest: str) -> None:
        """Give a release that is deployed again a fresh start."""
        self.failures.pop(digest, None)
        self.crashes.pop(digest, None)

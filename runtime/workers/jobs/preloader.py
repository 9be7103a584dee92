"""`Preloader`: `NodeConfig.preload_jobs`, on the node. It decides whether a job's process comes from that server.

    not started ──the first job──▶ importing ──▶ serving ──its server has died──▶ importing
                                       └───────▶ refused, until the node stops

Whenever it does not, the process comes from the bare server, and imports the application by itself.
"""

import asyncio
import multiprocessing
import pickle
import sys
from typing import TYPE_CHECKING

from ringcast.system.processes import PreloadRefused, WorkerStarter

from ....actors.actor import imported_types
from ....actors.job_target import needs_job_workers
from ....actors.placement import rules_of
from ... import framework
from ..output import log_levels
from .job_code import address_of
from .preloaded_imports import Preload, preload

if TYPE_CHECKING:
    from ...activation.host import Host
    from ..dedicated.process import Launcher

IMPORT_SECONDS = 30.0
"""How long the imports may take. All plain jobs wait for them, also those whose own module does not hang."""


class Preloader:
    """One node's server that has imported the jobs.

    Attributes:
        refusal: Why there is no such server, as a clause, or None.
    """

    def __init__(self, host: Host, launcher: Launcher) -> None:
        self.refusal: str | None = None
        self._host = host
        self._launcher = launcher
        self._preloaded: Preload | None = None
        self._starter: WorkerStarter | None = None
        self._importing: asyncio.Task[None] | None = None

    async def starter(self) -> WorkerStarter | None:
        """Wait for the imports. Return their server, or None if a new process must not come from it."""
        if self.refusal is not None:
            return None
        if self._starter is not None and not self._starter.is_alive():
            self._starter = None
        if self._importing is None or (self._importing.done() and self._starter is None):
            self._importing = self._host.background(self._import())
        await asyncio.wait([self._importing])  # Cancelling one job must not cancel that.
        return self._starter if self._is_up_to_date() else None

    async def _import(self) -> None:
        try:
            self._preloaded = self._describe()
            content = pickle.dumps(self._preloaded)
            self._starter = await self._launcher.pool.start_preloaded(preload, content, IMPORT_SECONDS)
        except PreloadRefused as refused:
            self._refuse(f"the jobs' imports {refused}")
        except OSError:
            pass  # The bare server fails the attempt if that is lasting, and the next job tries again.
        except Exception as error:
            self._refuse(f"the framework's settings cannot be pickled: {error}")

    def _describe(self) -> Preload:
        hosted = [*filter(self._host.classes.is_wanted, imported_types(needs_job_workers))]
        # A job with a device gets a new interpreter, whose imports see its variables.
        hosted = [actor for actor in hosted if rules_of(actor.options.placement).device is None]
        addresses = [address_of(vars(actor.cls)["__ringcast_job__"]) for actor in hosted]
        names = dict.fromkeys(address.module for address in addresses if address is not None)
        authkey = bytes(multiprocessing.current_process().authkey)
        return Preload(list(names), self._launcher.modules(), _framework_preloader(), log_levels(), sys.argv, authkey)

    def _is_up_to_date(self) -> bool:
        """Return whether the node still has the code and the settings that the server has imported."""
        if self._starter is None or self._preloaded is None:
            return False
        modules = self._launcher.modules()
        is_same_code = all(modules.get(name) == sent for name, sent in self._preloaded.sources.items())
        # A test runner may have switched to its databases since, and a job must never get the real ones then.
        return is_same_code and _framework_preloader() == self._preloaded.framework

    def _refuse(self, why: str) -> None:
        if self._host.ended is not None:
            return  # The node's stop has killed the server.
        self.refusal = why
        self._host.log.warning(
            "preload_jobs has no effect, and each job process imports the application by itself",
            why=why,
            advice="start threads and open connections in job_initializer or on first use, and not at import",
        )


def _framework_preloader() -> bytes | None:
    return None if framework.installed is None else pickle.dumps(framework.installed.worker_preloader())

"""`WorkerService`: a node's entry to its worker processes.

Most other modules are imported on first use, because they load cloudpickle and the workers' code.
"""

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from ringcast.system.memory_use import LIMITS_MEMORY

from ..activation.turns.carry import names_of
from .dedicated.links import ProcessLinks
from .jobs.job_line import JobLine, job_processes

if TYPE_CHECKING:
    from ...discovery.member import View
    from ..activation.host import Host
    from ..config import NodeConfig
    from .dedicated.process import Launcher
    from .jobs.job_workers import JobWorkers
    from .pool import WorkerPool
    from .process_worker import ProcessWorker


class WorkerService:
    """The worker processes of a node, from the node's start to its end.

    Attributes:
        links: Ties the dedicated processes to their actors.
    """

    def __init__(
        self, host: Host, config: NodeConfig, data_dir: str | None, job_initializer: Callable[[], object] | None
    ) -> None:
        self.job_line = JobLine(job_processes(config), host.devices)
        self.links = ProcessLinks(host)
        self._host = host
        self._config = config
        self._data_dir = data_dir
        self._job_initializer = job_initializer
        self._pool: WorkerPool | None = None
        self._launcher: Launcher | None = None
        self._job_workers: JobWorkers | None = None
        if config.job_memory is not None and not LIMITS_MEMORY:
            host.log.warning("job_memory has no effect, because only Linux can limit the memory of a job's process")

    @property
    def pool(self) -> WorkerPool:
        """The one pool of the node's tasks, jobs and isolated objects."""
        if self._pool is None:
            from .pool import WorkerPool

            host = self._host
            self._pool = WorkerPool(host.node_id, self._data_dir, host.recent_log)
            self._pool.generation = host.node_id if host.view is None else host.view.lineage
            self._pool.carried_names = names_of(host.router.carry)
        return self._pool

    @property
    def launcher(self) -> Launcher:
        """Starts dedicated processes."""
        if self._launcher is None:
            from .dedicated.process import Launcher

            self._launcher = Launcher(self._host, self.pool)
        return self._launcher

    @property
    def job_workers(self) -> JobWorkers:
        """The processes that run plain-function jobs."""
        if self._job_workers is None:
            from .jobs.job_workers import JobWorkers

            self._job_workers = JobWorkers(
                self._host, self.launcher, self.links, self.job_line, self._config, self._job_initializer
            )
        return self._job_workers

    def processes(self) -> set[ProcessWorker]:
        """Return the running processes of tasks, jobs and isolated objects."""
        return set() if self._pool is None else self._pool.processes()

    @property
    def free_job_processes(self) -> int:
        """How many more plain-function jobs could start without an extra process."""
        return self.job_line.free

    @property
    def preload_refusal(self) -> str | None:
        """Why `NodeConfig.preload_jobs` has had no effect, or None."""
        return None if self._job_workers is None else self._job_workers.preload_refusal

    def view_changed(self, view: View) -> None:
        """Follow a new view."""
        if self._pool is not None:
            self._pool.generation = view.lineage

    def fenced(self) -> None:
        """End the dedicated processes of a node that has dropped its activations."""
        self.links.revoke_all(f"node {self._host.node_id} was declared lost")

    async def leave(self, actors: Awaitable[object]) -> None:
        """Wait for `actors` to drain. Then end the processes of those that are overdue, before others take over."""
        await actors
        await self.links.close(f"node {self._host.node_id} is leaving its cluster")

    async def stop_dedicated(self, why: str) -> None:
        """End the processes of jobs and isolated objects, and the idle ones on devices."""
        await self.links.close(why)
        self._host.devices.stop()
        if self._job_workers is not None:
            self._job_workers.stop()

    async def stop_pool(self) -> None:
        """End all other processes, and remove their files."""
        if self._pool is not None:
            await self._pool.stop()

"""The processes of plain-function jobs.

* `job_workers` lends them to jobs, which wait in the `job_line` or the `device_line`, in the order of `job_turns`.
* `job_code` says how a job's function gets there, and `inline_jobs` uses threads instead, for tests.
* `pool_memory` measures the processes, so that `pool_size` can decide how many fit.
* `preloader` keeps a server that has imported the jobs, in which `preloaded_imports` runs.
"""

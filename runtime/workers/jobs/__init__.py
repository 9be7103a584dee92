"""The processes of plain-function jobs. Start with `job_workers`, which lends them to jobs."""

"""What is stored of a workflow: its records, their format, and the archive of runs that have ended."""

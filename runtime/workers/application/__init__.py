"""Finds the code of the application that runs in this process.

`sources` reads the modules that are sent with tasks. `installed_apps` finds the packages that are only compared.
`own_copies` compares a submitter's modules with those that this process has imported. `child_processes` passes the
code on to the processes that a task starts.
"""

"""The one package that knows the operating system: Linux, macOS or Windows.

Each module does one job, in the same words on every system. The rest of ringcast names no system, and uses no function
that one of them lacks. This package knows nothing of actors or nodes.
"""

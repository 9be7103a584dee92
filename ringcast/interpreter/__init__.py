"""The one package that reaches into the interpreter.

Bytecode, frames, reference counts, the garbage collector and the private names of asyncio are not promised to stay the
same from one Python to the next. Each use of them lies behind a function of this package, with a test of its own, so
that supporting a new Python means reading this folder. The package knows nothing of actors or nodes.

README.md lists every private name and every patch.

Rejected: doing without them. Local asks would take four times as long without inline turns.
"""

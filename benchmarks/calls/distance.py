"""A proxy that puts a server on the loopback 1 ms away, as a managed database is: ``distance PORT``.

It uses threads, which sleep more exactly than an event loop.
"""

import asyncio
import contextlib
import socket
import sys
import threading
import time

from .worker import serve

DELAY = 0.00085
"""Seconds for which each request is held. Waking up and passing it on take the rest of the millisecond."""


def _pass_on(source: socket.socket, target: socket.socket, delay: float) -> None:
    with contextlib.suppress(OSError):
        source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(1 << 16):
            if delay:
                time.sleep(delay)
            target.sendall(data)
        target.shutdown(socket.SHUT_RDWR)


def _accept(listener: socket.socket, port: int) -> None:
    while True:
        near, far = listener.accept()[0], socket.create_connection(("127.0.0.1", port))
        for way in ((near, far, DELAY), (far, near, 0)):
            threading.Thread(target=_pass_on, args=way, daemon=True).start()


def main(port: int) -> None:
    listener = socket.create_server(("127.0.0.1", 0))
    threading.Thread(target=_accept, args=(listener, port), daemon=True).start()
    asyncio.run(serve({}, str(listener.getsockname()[1])))


if __name__ == "__main__":
    main(int(sys.argv[1]))

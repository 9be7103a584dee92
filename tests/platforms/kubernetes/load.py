"""Durable calls through a gateway, without retries, whose replies are compared with the stored totals."""

import contextlib
import secrets
import threading
import time
from collections import Counter
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor

import httpx

from tests.platforms.kubernetes import guest

CALLERS = 4
KEYS_OF_A_CALLER = 4
PAUSE = 0.8
"""Seconds between a caller's calls."""


class Load:
    def __init__(self, url: str) -> None:
        self._counters = f"{url}/Counter/{secrets.token_hex(3)}-"
        self.acknowledged: Counter[str] = Counter()
        self.failed: Counter[str] = Counter()
        self.has_ended = threading.Event()

    def keep_calling(self, caller: int) -> None:
        # A new connection for each call, so that the Service chooses among its present pods.
        with httpx.Client(timeout=60, trust_env=False, limits=httpx.Limits(max_keepalive_connections=0)) as http:
            for turn in range(int(2 * guest.WAIT_LIMIT / PAUSE)):
                key = f"{caller}-{turn % KEYS_OF_A_CALLER}"
                try:
                    http.post(f"{self._counters}{key}/add", json={}).raise_for_status()
                    self.acknowledged[key] += 1
                except httpx.HTTPError as error:
                    self.failed[key] += 1
                    print(time.strftime("%H:%M:%S"), repr(error).partition("\\n")[0])
                if self.has_ended.wait(PAUSE):
                    return

    def stored_total(self, key: str) -> int:
        def read() -> str:
            response = httpx.post(f"{self._counters}{key}/total", json={}, timeout=60, trust_env=False)
            return response.raise_for_status().text

        return int(guest.wait_until(read, f"the counter {key} answers"))


@contextlib.contextmanager
def losing_no_call(url: str) -> Generator[None]:
    """Call throughout the block, and then check that no acknowledged call was lost or repeated.

    Failed calls are only printed, because the guest can starve its nodes for so long that they lose their leases.
    """
    load = Load(url)
    with ThreadPoolExecutor(CALLERS) as threads:
        callers = [threads.submit(load.keep_calling, number) for number in range(CALLERS)]
        try:
            yield
        finally:
            load.has_ended.set()
    for caller in callers:
        caller.result()
    print(f"{load.acknowledged.total()} calls were acknowledged, and {load.failed.total()} failed")
    assert load.acknowledged, "no call has succeeded"
    for key in load.acknowledged | load.failed:
        # A call that has failed may have run.
        assert load.acknowledged[key] <= load.stored_total(key) <= load.acknowledged[key] + load.failed[key], key

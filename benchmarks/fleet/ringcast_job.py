"""The job, in a module that worker processes can import."""

from ringcast import Concurrency, job

from .driver import sleep


@job(name="fleet.work", concurrency=Concurrency(None, priority="urgency"))
def work(number: int, seconds: float, urgency: int) -> None:
    sleep(number, seconds, urgency)

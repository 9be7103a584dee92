"""An application whose mail provider is down until the file ``provider-is-up`` exists. Attempts go into a file."""

from pathlib import Path

from ringcast import Concurrency, DurableActor, handler, job

BY_TENANT = Concurrency(20, group_by="tenant")
MARKUP = "<img src=x onerror=alert(1)>"


def has_bad_address(number: int) -> bool:
    return number % 25 == 0


def deliver(number: int) -> None:
    with Path("attempts").open("a") as attempts:
        attempts.write(f"{number}\n")
    if has_bad_address(number):
        raise ValueError(f"{MARKUP} is no address")
    if not Path("provider-is-up").exists():
        raise ConnectionError("smtp.shop.test refuses connections")


@job(name="shop.newsletter", concurrency=BY_TENANT, tries=1, expose=True)
def newsletter(tenant: str, number: int) -> None:
    deliver(number)


class Mail(DurableActor[None], name="shop.Mail", expose=True):
    @handler(resumable=True, concurrency=BY_TENANT)
    async def send(self, tenant: str, number: int) -> None:
        await self.context.step("deliver", deliver, number)


class Order(DurableActor[None], name="shop.Order", expose=True):
    @handler(resumable=True)
    async def place(self, number: int) -> None:
        await self.context.step("charge", deliver, number)


class Cart(DurableActor[int], name="shop.Cart", expose=True):
    async def add(self) -> None:
        self.state += 1

"""xoscar's side of the workloads. It has no supervisors, stored state or membership."""

import driver
import xoscar


class Mirror(xoscar.Actor):
    async def echo(self, value: object) -> object:
        return value


async def start_pool() -> str:
    return (await xoscar.create_actor_pool(driver.free_address(), n_process=0)).external_address


async def serve() -> None:
    address = await start_pool()
    await xoscar.create_actor(Mirror, address=address, uid="mirror")
    await driver.until_parent_ends(address)


async def records(scale: float) -> None:
    await start_pool()
    async with driver.server() as address:
        await driver.echo_records((await xoscar.actor_ref(address=address, uid="mirror")).echo)


async def crowd(scale: float) -> None:
    address = await start_pool()
    await driver.activate_crowd(lambda key: xoscar.create_actor(Mirror, address=address, uid=key), scale)


if __name__ == "__main__":
    driver.main(serve, records, crowd)

"""One FastAPI route that adds to an account, in several ways: ``with_fastapi CLUSTER WAY DATABASE KEYS [SEED]``.

Each way commits to PostgreSQL before it answers, except ``unsaved``, which shows the most that the server can do. The
actor runs in the web process, or on the node at SEED.
"""

import asyncio
import socket
import sys
from collections import Counter
from dataclasses import dataclass

import uvicorn
import uvloop
from fastapi import FastAPI, HTTPException

from ringcast import DurableActor, Node, Seeds, handler

from .pool import open_pool
from .worker import serve


@dataclass
class Balance:
    cents: int = 0


class Account(DurableActor[Balance], name="benchmarks.Account"):
    async def add(self, cents: int) -> int:
        if self.state.cents + cents < 0:
            raise ValueError("not enough money")
        self.state.cents += cents
        return self.state.cents


def sharing_account() -> type[Account]:
    class Sharing(Account, name="benchmarks.Sharing"):
        @handler(shares_commit=True)
        async def add(self, cents: int) -> int:
            return await super().add(cents)

    return Sharing


async def with_actor(app: FastAPI, node: Node, account: type[Account] = Account) -> None:
    async def add(key: int, cents: int) -> int:
        return await node.ref(account, key).add(cents)

    await node.start()
    app.post("/accounts/{key}/add/{cents}")(add)


async def with_sql(app: FastAPI, way: str, database: str, keys: int) -> None:
    async def lock_and_add(key: int, cents: int) -> int:
        async with pool.acquire() as connection, connection.transaction():
            balance: int = await connection.fetchval("SELECT cents FROM accounts WHERE key = $1 FOR UPDATE", key)
            if balance + cents < 0:
                raise HTTPException(409, "not enough money")
            await connection.execute("UPDATE accounts SET cents = $2 WHERE key = $1", key, balance + cents)
        return balance + cents

    async def add(key: int, cents: int) -> int:
        statement = "UPDATE accounts SET cents = cents + $2 WHERE key = $1 AND cents + $2 >= 0 RETURNING cents"
        balance: int | None = await pool.fetchval(statement, key, cents)
        if balance is None:
            raise HTTPException(409, "not enough money")
        return balance

    pool = await open_pool(database)
    await pool.execute("CREATE TABLE accounts (key integer PRIMARY KEY, cents bigint NOT NULL)")
    await pool.execute("INSERT INTO accounts SELECT generate_series(0, $1), 0", keys)
    await pool.execute("ANALYZE accounts")
    app.post("/accounts/{key}/add/{cents}")(lock_and_add if way == "for-update" else add)


def without_saving(app: FastAPI) -> None:
    async def add(key: int, cents: int) -> int:
        balances[key] += cents
        return balances[key]

    balances = Counter[int]()
    app.post("/accounts/{key}/add/{cents}")(add)


async def main(cluster: str, way: str, database: str, keys: str, seed: str = "") -> None:
    app = FastAPI()
    if way == "server":
        async with Node(cluster=cluster, discovery=[], store=database) as node:
            await serve({}, node.address)
    if seed:
        node = Node(cluster=cluster, discovery=[Seeds([seed])], bootstrap="join", hosts=[], store=database)
        await with_actor(app, node)
    elif way in ("ringcast", "shared"):
        account = sharing_account() if way == "shared" else Account
        await with_actor(app, Node(cluster=cluster, discovery=[], store=database), account)
    elif way == "unsaved":
        without_saving(app)
    else:
        await with_sql(app, way, database, int(keys))
    listener = socket.create_server(("127.0.0.1", 0))
    server = uvicorn.Server(uvicorn.Config(app, log_level="error", access_log=False, timeout_keep_alive=3600))
    await asyncio.gather(server.serve([listener]), serve({}, str(listener.getsockname()[1])))


if __name__ == "__main__":
    uvloop.run(main(*sys.argv[1:]))

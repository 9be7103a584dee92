"""DBOS beside the application's table: ``tables_with_dbos DATABASE``. It runs in DBOS's environment.

The delay is measured on a queue with DBOS's defaults, and the rate on one that is polled every 10 ms.
"""

import asyncio
import sys
from functools import partial

import uvloop
from dbos import DBOS, DBOSClient, SQLAlchemyDatasource
from sqlalchemy import create_engine, func, select
from sqlalchemy.orm import Session

from benchmarks.calls.worker import serve

from .loads import STEPS
from .orders import POOL, Base, Delays, Entry, Inserts, arrived, sent_and_arrived


async def main(database):
    DBOS(config={"name": "benchmarks", "system_database_url": database, "log_level": "ERROR", "enable_otlp": False})
    source = SQLAlchemyDatasource.create(database)
    engine = create_engine(database.replace("postgresql:", "postgresql+psycopg:"), pool_size=POOL)
    Base.metadata.create_all(engine)

    @source.transaction(isolation_level="READ COMMITTED")
    def book(name):
        source.sql_session().add(Entry(name=name))

    @DBOS.workflow(name="begin")
    def begin(name):
        arrived(name)

    @DBOS.workflow(name="one_step")
    def one_step(name):
        book(name)
        arrived(name)

    @DBOS.workflow()
    def ten_steps(name):
        for _ in range(STEPS):
            book(name)

    DBOS.launch()
    await DBOS.register_queue_async("default")
    await DBOS.register_queue_async("tuned", polling_interval_sec=0.01)
    client = await asyncio.to_thread(DBOSClient, system_database_url=database)

    def send(queue, workflow, name):
        with Session(engine) as session, session.begin():
            session.add(Entry(name=name))
            client.enqueue_in_transaction(session, {"queue_name": queue, "workflow_name": workflow}, name)

    def count():
        with Session(engine) as session:
            return session.scalar(select(func.count(Entry.id)))

    count_rows = partial(asyncio.to_thread, count)
    send_order = partial(asyncio.to_thread, send, "tuned", "one_step")
    await serve(
        {
            "delay": Delays(partial(asyncio.to_thread, send, "default", "begin")),
            "send": Inserts(partial(sent_and_arrived, send_order), 2, count_rows),
            "steps": Inserts(partial(asyncio.to_thread, ten_steps), STEPS, count_rows),
        }
    )


if __name__ == "__main__":
    uvloop.run(main(sys.argv[1]))

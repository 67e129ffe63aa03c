"""SQLite with a rollback journal, which is safe on several mounts."""

import contextlib
import sqlite3

from rounds import HANG_SECONDS, Round, Worker
from tally import require


def connect(path: str) -> contextlib.closing[sqlite3.Connection]:
    return contextlib.closing(sqlite3.connect(path, timeout=HANG_SECONDS, isolation_level=None))


def sqlite(round: Round) -> None:
    """Workers move amounts between two tables. Their sum stays zero, and no transaction is lost."""
    turns, journal = round.amount(2, 15), round.random.choice(["DELETE", "TRUNCATE", "PERSIST"])
    syncs = round.random.choice(["OFF", "FULL"])
    with connect(round.path("db")) as database:
        database.executescript("BEGIN; CREATE TABLE a AS SELECT 0 AS n; CREATE TABLE b AS SELECT 0 AS n; COMMIT")

    def work(worker: Worker) -> None:
        with connect(worker.path("db")) as database:
            database.executescript(f"PRAGMA journal_mode={journal}; PRAGMA synchronous={syncs}")
            for _ in range(turns):
                database.executescript("BEGIN IMMEDIATE; UPDATE a SET n = n + 1; UPDATE b SET n = n - 1; COMMIT")
                sums = database.execute("SELECT a.n + b.n FROM a, b").fetchall()
                require(sums == [(0,)], "half of a transaction is visible", f"{sums} with {journal}")
                worker.count()
                worker.pause()

    round.run([work] * round.crowd)
    with connect(round.path("db")) as database:
        counts = database.execute("SELECT n FROM a").fetchall()
        require(counts == [(turns * round.crowd,)], "a transaction is lost", f"{counts} with {journal}")


PROTOCOLS = [sqlite]

"""Commits one number after another through a connection pool, and prints each, until /out/stop exists."""

import os
import signal
import sys
import time
from pathlib import Path

import psycopg2
from psycopg2.pool import SimpleConnectionPool

sys.stdout.reconfigure(line_buffering=True)
NODE = os.environ["UNUM_NODE"]
pool = SimpleConnectionPool(0, 1, host="db", dbname="postgres", user="pool", connect_timeout=5,
                            password=Path("/run/secrets/pool-password").read_text().strip())
pool.minconn = 1  # keeps the connection, without opening it before the first use


def commit(number):
    """Stores a number, and returns the process ID of the server's backend, which identifies the connection."""
    connection = pool.getconn()
    try:
        with connection, connection.cursor() as cursor:
            # The reply to an earlier attempt may have been lost.
            cursor.execute("INSERT INTO numbers VALUES (%s, %s) ON CONFLICT DO NOTHING", (NODE, number))
        return connection.get_backend_pid()
    finally:
        pool.putconn(connection)


number, backend = 1, None
while not os.path.exists("/out/stop"):
    try:
        now = commit(number)
    except (psycopg2.OperationalError, psycopg2.InterfaceError) as error:
        print("remark: failed:", " ".join(str(error).split()))
    else:
        if now != backend:
            print("remark: connected to backend", now)
        print(number)
        number, backend = number + 1, now
    time.sleep(0.1)
print("done")
signal.pause()

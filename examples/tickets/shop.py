"""A ticket shop. Its replicas keep no state, so any of them can answer any request."""

import html
import json
import os
import re
import uuid
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from queue import LifoQueue
from typing import Any

import psycopg2

SEATS = int(os.environ["SEATS"])
PASSWORD = Path("/run/secrets/tickets-password").read_text().strip()
PAGE = """<!doctype html><meta charset="utf-8"><title>Tickets</title>
<h1>Tickets</h1><p>{free} seats are left. You are on node {node}.
<form method="post" action="/buy/{order}"><button>Buy a seat</button></form>"""

# None stands for a connection that is not open yet. A crowd waits here instead of flooding the database.
pool: LifoQueue[Any] = LifoQueue()
for _ in range(8):
    pool.put(None)


@contextmanager
def database() -> Iterator[Any]:
    """Yields a cursor that commits each statement."""
    db = pool.get()
    try:
        if db is None or db.closed:
            db = psycopg2.connect(host="db", dbname="postgres", user="shop",
                                  password=PASSWORD, connect_timeout=5)
            db.autocommit = True
        with closing(db.cursor()) as cursor:
            yield cursor
    finally:
        pool.put(db)


def buy(order: str) -> int | None:
    """Returns the order's seat, or None if the show is sold out. A repeated order gets the same seat."""
    with database() as cursor:
        # One statement takes the lock, sells and commits, so a replica that dies cannot keep the lock.
        cursor.execute("SELECT sell(%s, %s)", (order, SEATS))
        cursor.execute("SELECT seat FROM sales WHERE order_id = %s", (order,))
        row = cursor.fetchone()
    return int(row[0]) if row else None


class Shop(BaseHTTPRequestHandler):
    timeout = 30

    def answer(self, status: int, body: str, kind: str = "text/plain") -> None:
        data = body.encode()
        self.send_response(status)
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def route(self) -> None:
        request = f"{self.command} {self.path}"
        if request == "GET /health":  # without the database, whose outage a restart of the shop would not mend
            self.answer(200, "ok\n")
        elif request == "GET /":
            with database() as cursor:
                cursor.execute("SELECT count(*) FROM sales")
                free = SEATS - cursor.fetchone()[0]
            node = html.escape(os.environ["UNUM_NODE"])
            self.answer(200, PAGE.format(free=free, node=node, order=uuid.uuid4()), "text/html")
        elif request == "GET /sales":
            with database() as cursor:
                cursor.execute("SELECT order_id, seat FROM sales")
                sales = dict(cursor.fetchall())
            self.answer(200, json.dumps(sales), "application/json")
        elif match := re.fullmatch(r"POST /buy/([\w-]{1,64})", request):
            if seat := buy(match[1]):
                self.answer(200, f"seat {seat}\n")
            else:
                self.answer(410, "sold out\n")
        else:
            self.answer(404, "not found\n")

    def do_GET(self) -> None:
        try:
            self.route()
        except psycopg2.Error as error:
            self.log_error("database: %s", error)
            self.answer(503, "the database is unavailable; repeat the request\n")

    do_POST = do_GET

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        """Logs nothing, so that errors stand out."""


class Server(ThreadingHTTPServer):
    request_queue_size = 512


Server(("", 8000), Shop).serve_forever()

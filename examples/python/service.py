#!/usr/bin/python3
"""The Python version of examples/go. Both services share the notes and accept the same tokens.

Needs psycopg2 (Debian: python3-psycopg2) and nothing else.
"""

import argparse
import contextlib
import http.cookies
import http.server
import json
import re

import psycopg2
import psycopg2.pool

HEADER = "Lsnproxy-Token"  # for services and scripts
COOKIE = "lsnproxy_token"  # for browsers, which send it back automatically
DELETE_COOKIE = {"Set-Cookie": f"{COOKIE}=; Path=/; Max-Age=0"}

# The token is untrusted input that is inserted into SQL text, so it must be validated.
TOKEN = re.compile(r"[0-9]{1,20}:[0-9]{1,10}:[0-9A-F]{1,8}/[0-9A-F]{1,8}")


class Service(http.server.BaseHTTPRequestHandler):
    pool = None

    def do_POST(self):
        """Insert a note and return the write's token in a header and a cookie."""
        text = self.rfile.read(min(int(self.headers.get("Content-Length", 0)), 1000)).decode()
        with self.acquire_connection() as conn:
            with conn.cursor() as cursor:
                cursor.execute("INSERT INTO notes(text) VALUES (%s)", (text,))
            # The proxy has already sent the token, so reading it needs no round trip.
            token = conn.get_parameter_status("lsnproxy.token")
        headers = {}
        if token:
            headers = {HEADER: token, "Set-Cookie": f"{COOKIE}={token}; Path=/; HttpOnly; SameSite=Lax"}
        self.respond(201, b"", headers)

    def do_GET(self):
        """Return all notes, including every write that the client's token covers."""
        token = self.token()
        if token and not TOKEN.fullmatch(token):
            return self.respond(400, b"invalid token\n", DELETE_COOKIE)
        hint = f"/* lsnproxy: token={token} */ " if token else ""
        try:
            with self.acquire_connection() as conn, conn.cursor() as cursor:
                cursor.execute(hint + "SELECT text FROM notes ORDER BY id")
                notes = [row[0] for row in cursor]
        except psycopg2.Error as e:
            # 22023: the token belongs to another cluster or lies in the future. LS001, LS003: the token's
            # write was lost, or may have been lost, in a failover. Such a token will never be accepted, so
            # the cookie is deleted.
            status = {"22023": 400, "LS001": 409, "LS003": 409}.get(e.pgcode, 500)
            return self.respond(status, str(e).encode(), DELETE_COOKIE if status != 500 else None)
        self.respond(200, json.dumps(notes).encode() + b"\n", {"Content-Type": "application/json"})

    def token(self):
        cookies = http.cookies.SimpleCookie(self.headers.get("Cookie", ""))
        return self.headers.get(HEADER) or (cookies[COOKIE].value if COOKIE in cookies else "")

    @contextlib.contextmanager
    def acquire_connection(self):
        conn = self.pool.getconn()
        try:
            conn.autocommit = True  # each statement is its own transaction
            yield conn
        finally:
            self.pool.putconn(conn)

    def respond(self, status, body, headers=None):
        self.send_response(status)
        for name, value in (headers or {}).items():
            self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--listen", default="127.0.0.1:8082", metavar="HOST:PORT")
    host, port = parser.parse_args().listen.rsplit(":", 1)
    Service.pool = psycopg2.pool.ThreadedConnectionPool(1, 20, "")  # from PGHOST, PGPORT and so on
    print(f"serving on http://{host}:{port}/notes", flush=True)
    http.server.ThreadingHTTPServer((host, int(port)), Service).serve_forever()

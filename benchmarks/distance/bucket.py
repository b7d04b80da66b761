"""A directory served as a read-only S3 bucket, so that a restore crosses the link."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from unittest.mock import patch
from urllib.parse import parse_qsl, unquote, urlsplit

from benchmarks.support.children import HOST
from paxos.archive.store import DirectoryStore

BUCKET = "bucket"


def _listing(store: DirectoryStore, query: dict[str, str]) -> bytes:
    if "delimiter" in query:
        items = [
            f"<CommonPrefixes><Prefix>{name}/</Prefix></CommonPrefixes>"
            for name in store.directories()
        ]
    else:
        files = store.keys(query.get("prefix", "").rstrip("/"), query.get("start-after", ""))
        items = [
            f"<Contents><Key>{key}</Key><Size>{size}</Size>"
            "<LastModified>2000-01-01T00:00:00Z</LastModified></Contents>"
            for key, size in files
        ]
    return f"<ListBucketResult>{''.join(items)}</ListBucketResult>".encode()


@contextmanager
def serve_bucket(root: Path) -> Iterator[str]:
    """Yield the bucket's URL. Inside the context, the ``AWS_`` variables name only this server."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def do_GET(self) -> None:
            url = urlsplit(self.path)
            path = root / unquote(url.path).removeprefix(f"/{BUCKET}").lstrip("/")
            if path == root:
                body = _listing(DirectoryStore(root), dict(parse_qsl(url.query)))
            elif path.is_file():
                body = path.read_bytes()
            else:
                self.send_error(404)
                return
            span = re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers.get("Range", ""))
            self.send_response(206 if span else 200)
            if span:
                first, last = int(span[1]), min(int(span[2]), len(body) - 1)
                self.send_header("Content-Range", f"bytes {first}-{last}/{len(body)}")
                body = body[first : last + 1]
            self.send_header("ETag", '"0"')
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer((HOST, 0), Handler) as server:
        server.socket.listen(128)  # the default of 5 would drop concurrent connections
        variables = {name: text for name, text in os.environ.items() if not name.startswith("AWS_")}
        variables |= {
            "AWS_ENDPOINT_URL": f"http://{HOST}:{server.server_port}",
            "AWS_ALLOW_HTTP": "true",
            "AWS_REGION": "us-east-1",
            "AWS_ACCESS_KEY_ID": "unused",
            "AWS_SECRET_ACCESS_KEY": "unused",
        }
        Thread(target=server.serve_forever, daemon=True).start()
        try:
            with patch.dict(os.environ, variables, clear=True):
                yield f"s3://{BUCKET}"
        finally:
            server.shutdown()

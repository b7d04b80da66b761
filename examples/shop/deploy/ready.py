"""The readiness probe: it succeeds if the replica is ready and the web server responds.

Neither is enough alone. The replica is ready before a slow application has started, and the web
server also responds while its replica has no leader.
"""

import sys
from contextlib import closing
from http.client import HTTPConnection, HTTPException


def check(port: int, path: str) -> None:
    try:
        with closing(HTTPConnection("127.0.0.1", port, timeout=4)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            if response.status >= 500:
                sys.exit(f"port {port}: {response.read().decode().strip()}")
    except (OSError, HTTPException) as error:
        sys.exit(f"port {port}: {error}")


if __name__ == "__main__":
    check(9101, "/readyz")
    check(8000, "/docs")  # any cheap page of your service

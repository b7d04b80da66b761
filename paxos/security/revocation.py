"""The certificate revocation list: a text file with one hex serial number per line.

Operators may edit it, so the parser accepts the formats that ``openssl`` and other tools print. An
invalid line is an error, because skipping it would admit a revoked certificate.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path

from paxos.input.text import InputInvalid, read_text
from paxos.security.settings import CredentialsInvalid

_LINE = re.compile(r"(?:serial=|0x)?([0-9a-f]+(?::[0-9a-f]{2})*)(?:\s+(.*))?", re.I).fullmatch
_IN_PAIRS = re.compile(r"[0-9a-f]{2}(?: [0-9a-f]{2}){3,}(?=\s|$)", re.I)  # the format on Windows


def read_revoked(path: Path | None) -> Mapping[str, str]:
    """Return the comment of each revoked certificate, by serial number.

    Raises:
        CredentialsInvalid: The file cannot be read, or a line has no valid serial number.
    """
    if path is None:
        return {}
    try:
        lines = read_text(path).splitlines()
    except (OSError, InputInvalid) as error:
        raise CredentialsInvalid(f"{path}: cannot read the revocation list: {error}") from error
    revoked = {}
    for number, line in enumerate(map(str.strip, lines), 1):
        if not line or line[0] == "#":
            continue
        if pairs := _IN_PAIRS.match(line):
            line = pairs[0].replace(" ", "") + line[pairs.end() :]
        found = _LINE(line)
        if found is None:
            raise CredentialsInvalid(
                f"{path}: line {number} does not begin with a serial number in hex, as `openssl"
                " x509 -noout -serial -in FILE` prints it; start comments with #"
            )
        revoked[found[1].replace(":", "").lower().lstrip("0")] = found[2] or ""
    return revoked

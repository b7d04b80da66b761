"""The file of certificates that count no more: a serial number in hex on each line.

People write it too, with what ``openssl`` and their editors give them. It guards that no line is
passed over: one that is not understood would let in whom it names.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path

from paxos.input.text import InputInvalid, read_text
from paxos.security.settings import CredentialsInvalid

_LINE = re.compile(r"(?:serial=|0x)?([0-9a-f]+(?::[0-9a-f]{2})*)(?:\s+(.*))?", re.I).fullmatch
_IN_PAIRS = re.compile(r"[0-9a-f]{2}(?: [0-9a-f]{2}){3,}(?=\s|$)", re.I)  # as Windows shows one


def read_revoked(path: Path | None) -> Mapping[str, str]:
    """Return what is told of each certificate that counts no more, by its serial number.

    Raises:
        CredentialsInvalid: The file cannot be read, or a line of it names no certificate.
    """
    if path is None:
        return {}
    try:
        lines = read_text(path).splitlines()
    except (OSError, InputInvalid) as error:
        raise CredentialsInvalid(f"{path}: revoked certificates cannot be read: {error}") from error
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
                " x509 -noout -serial -in FILE` prints it; put # in front of a remark"
            )
        revoked[found[1].replace(":", "").lower().lstrip("0")] = found[2] or ""
    return revoked

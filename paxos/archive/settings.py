"""The ``archive`` setting: a location, and optionally a retention period."""

from __future__ import annotations

import os
import re
from importlib.util import find_spec
from typing import NamedTuple

from paxos.core.errors import ConfigurationInvalid
from paxos.input.quantities import QuantityInvalid, parse_duration

S3_PREFIX = "s3://"

CLUSTER_ID_PATTERN = re.compile("[0-9a-f]{32}")

RETENTION_US_MIN = parse_duration("1h")
"""A shorter period is a mistake, such as ``7`` for a week or ``1m`` for a month."""

DEFAULT_RETENTION = "7d"

_S3_URL_PATTERN = re.compile(r"s3://[\w.-]+(/[\w.=-]+)*", re.ASCII)


class ArchiveSettings(NamedTuple):
    """An ``s3://`` URL or an absolute path, and the retention period in microseconds."""

    location: str
    retention_us: int


def parse_archive(text: str) -> ArchiveSettings:
    """Parse a value such as ``s3://bucket/shop?retention=30d``.

    Raises:
        ConfigurationInvalid: It is invalid, or needs an extra that is not installed.
    """
    location, _, query = text.partition("?")
    name, _, duration = (query or f"retention={DEFAULT_RETENTION}").partition("=")
    try:
        retention_us = parse_duration(duration) if name == "retention" else 0
    except QuantityInvalid as error:
        raise ConfigurationInvalid(f"the archive's retention is invalid: {error}") from error
    if retention_us < RETENTION_US_MIN:
        raise ConfigurationInvalid(
            "the archive's only parameter is a retention of at least 1h; write it like"
            " s3://bucket/shop?retention=30d"
        )
    if location and ":/" not in location and "\n" not in location:
        return ArchiveSettings(os.path.abspath(os.path.expanduser(location)), retention_us)
    if not _S3_URL_PATTERN.fullmatch(location := location.rstrip("/")):
        shown = location.rpartition("@")[2]  # a password may precede it
        raise ConfigurationInvalid(
            f"the archive {shown!r} is neither a directory nor a URL like s3://bucket/shop. The"
            " endpoint and the credentials go in AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID and"
            " AWS_SECRET_ACCESS_KEY"
        )
    if find_spec("obstore") is None:
        raise ConfigurationInvalid(f"{location} needs obstore: pip install 'multipaxos[s3]'")
    return ArchiveSettings(location, retention_us)


def read_archive_setting(
    value: str | os.PathLike[str] | None, data: os.PathLike[str]
) -> ArchiveSettings | None:
    """Validate the archive of the node in ``data``. None reads ``PAXOS_ARCHIVE``; "" is none.

    Raises:
        ConfigurationInvalid: The value is invalid.
    """
    text = os.environ.get("PAXOS_ARCHIVE", "").strip() if value is None else os.fspath(value)
    if not text:
        return None
    settings = parse_archive(text)
    parent, _, name = settings.location.rpartition("/")
    if CLUSTER_ID_PATTERN.fullmatch(name):
        raise ConfigurationInvalid(
            f"the archive {settings.location} ends with a cluster ID, which a node appends itself:"
            f" use {parent}"
        )
    if f"{settings.location}/".startswith(f"{os.path.abspath(data)}/"):
        raise ConfigurationInvalid(
            f"the archive {settings.location} is inside the data directory, and would be lost with"
            " it: use a bucket, or a directory on another disk"
        )
    return settings

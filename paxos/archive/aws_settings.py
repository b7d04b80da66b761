"""The settings in the environment that obstore would silently ignore."""

from __future__ import annotations

import configparser
import os
from typing import Any

from paxos.archive.errors import ArchiveUnreachable

_SETTINGS = {
    "aws_access_key_id": (),
    "aws_secret_access_key": (),
    "aws_session_token": (),
    "region": ("AWS_REGION", "AWS_DEFAULT_REGION"),
    "endpoint_url": ("AWS_ENDPOINT_URL", "AWS_ENDPOINT", "AWS_ENDPOINT_URL_S3"),
}
"""The settings that obstore takes under the same name, and the variables that override each."""


_CLIENT_OPTIONS = (
    "allow_http",
    "allow_invalid_certificates",
    "proxy_url",
    "proxy_ca_certificate",
    "proxy_excludes",
    "connect_timeout",
    "read_timeout",
    "timeout",
    "http1_only",
    "http2_only",
    "http2_keep_alive_interval",
    "http2_keep_alive_timeout",
    "http2_keep_alive_while_idle",
    "pool_idle_timeout",
    "pool_max_idle_per_host",
    "randomize_addresses",
    "user_agent",
    "default_content_type",
)


def read_client_options() -> dict[str, Any]:
    """Return variables such as ``AWS_ALLOW_HTTP``. obstore drops them if it is given a timeout."""
    values = {name: os.environ.get(f"AWS_{name.upper()}") for name in _CLIENT_OPTIONS}
    return {name: value for name, value in values.items() if value}


def read_profile() -> dict[str, Any]:
    """Return the settings of ``AWS_PROFILE``, unless the environment has keys, as the AWS CLI does.

    Raises:
        ArchiveUnreachable: The profile has no access key. obstore would use another identity.
    """
    name = os.environ.get("AWS_PROFILE")
    if not name or os.environ.get("AWS_ACCESS_KEY_ID"):
        return {}
    found: dict[str, str] = {}
    for variable, default, sections in (
        ("AWS_CONFIG_FILE", "~/.aws/config", (name, f"profile {name}")),
        ("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials", (name,)),
    ):
        path = os.path.expanduser(os.environ.get(variable, default))
        parser = configparser.RawConfigParser(strict=False)
        try:
            parser.read(path)
        except configparser.Error, UnicodeError:  # its message may quote a secret
            raise ArchiveUnreachable(f"{path} is not a valid AWS configuration file") from None
        for section in filter(parser.has_section, sections):
            found |= parser[section]
    if "role_arn" in found or not {"aws_access_key_id", "aws_secret_access_key"} <= found.keys():
        raise ArchiveUnreachable(
            f"AWS_PROFILE names {name!r}, which is missing or has no access key of its own. For SSO"
            ' or an assumed role, run `eval "$(aws configure export-credentials --format env)"`.'
            " To use the machine's role, unset AWS_PROFILE"
        )
    return {
        key: found[key]
        for key, variables in _SETTINGS.items()
        if key in found and not any(map(os.environ.get, variables))
    }

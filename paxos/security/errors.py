"""The error for unusable credentials."""

from __future__ import annotations

from paxos.core.errors import ConfigurationInvalid


class CredentialsInvalid(ConfigurationInvalid):
    """The secret or a TLS file is missing or invalid. The message names it, and the fix."""

"""The register of the certificates that the cluster's secret has signed, in the policy.

There is no CA directory, so the register is what lets any machine list, renew and revoke them.

A certificate is always signed by the newest secret that the nodes hold, and its bundle trusts all
of theirs, so one that is issued during a rotation works before and after the remaining steps. The
nodes' settings do not say which secret is the newest: ``a,b`` is the first step of a rotation to
``b``, and the second of one to ``a``. The last certificate does, because a secret that it did not
know is newer than it.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple

from paxos.core.serving.policy import ISSUED, REVOKED, Policy, Rule


class RegisterEntry(NamedTuple):
    """One certificate.

    Attributes:
        number: Its position in the order of issue.
        serial: Its serial number, in hex.
        role: The role of its identity.
        name: The name of its identity.
        expires_at: When it expires, in seconds since the Unix epoch.
        trusted: The fingerprints of the CAs in its bundle. The first one has signed it.
        hosts: A gateway's DNS names and IP addresses.
    """

    number: int
    serial: str
    role: str
    name: str
    expires_at: int
    trusted: tuple[str, ...]
    hosts: tuple[str, ...] = ()

    @property
    def signer(self) -> str:
        """The fingerprint of the secret that has signed it, and with which it ends."""
        return self.trusted[0]

    @property
    def rule(self) -> Rule:
        """Its stored form."""
        return Rule(ISSUED, " ".join([*map(str, self[:5]), ",".join(self.trusted), *self.hosts]))

    def __str__(self) -> str:
        return f"{self.role} {self.name}"


def read_register(policy: Policy) -> list[RegisterEntry]:
    """Return the certificates in a policy, oldest first."""
    return sorted(
        RegisterEntry(int(number), serial, role, name, int(end), (*cas.split(","),), (*hosts,))
        for number, serial, role, name, end, cas, *hosts in map(str.split, policy.values(ISSUED))
    )


def find_newest_secret(register: Sequence[RegisterEntry], held: Collection[str]) -> str | None:
    """Return the fingerprint of the newest of the ``held`` secrets, or None if that is unknown."""
    candidates = set(held)
    if len(candidates) > 1 and register:
        last = register[-1]
        candidates = candidates.difference(last.trusted) or candidates & {last.signer}
    return candidates.pop() if len(candidates) == 1 else None


def find_outdated(policy: Policy, held: Collection[str], now: float) -> list[RegisterEntry]:
    """Return the valid certificates that a rotation will cut off, and that have no successor."""
    register, revoked = read_register(policy), set(policy.values(REVOKED))
    newest = find_newest_secret(register, held)
    valid = [
        each
        for each in register
        if each.signer in held and each.expires_at > now and each.serial not in revoked
    ]
    renewed = {str(each) for each in valid if each.signer == newest}
    return [each for each in valid if str(each) not in renewed]

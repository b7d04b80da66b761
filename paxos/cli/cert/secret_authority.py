"""The cluster's secret as the CA of ``paxos cert``. Its register is in the cluster's policy."""

from __future__ import annotations

import time
from collections.abc import Collection, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path

from paxos.cli.exits import CommandError, Exit
from paxos.cli.options import Target
from paxos.cli.policy_client import PolicyClient, open_policy_client
from paxos.core.config import FEATURE_CERTIFICATE_REGISTER
from paxos.core.serving.policy import REVOKED
from paxos.net.peer_identity import WILDCARD_ID, Role, check_name
from paxos.operations.rotation import describe_secrets, secrets_of
from paxos.policy.register import RegisterEntry, find_newest_secret, read_register
from paxos.security import certificates
from paxos.security.authority import Authority, IssuedCertificate, write_bundle
from paxos.security.secret import derive_authority, fingerprint, read_secrets

EXPIRED_LISTED_S = 30 * 86_400
"""How long the register keeps an expired certificate, which can be renewed meanwhile."""


def bundle_path(directory: Path, role: Role, name: str) -> Path:
    """Return the path of an identity's bundle, which is the same as with a CA directory."""
    return Authority(directory, WILDCARD_ID).path(role, name)


async def issue(
    target: Target, role: Role, name: str, days: int, directory: Path, hosts: Sequence[str]
) -> IssuedCertificate:
    """Register a new certificate, and write its bundle."""
    check_name(role, name)
    if role is Role.NODE:
        raise CommandError(
            Exit.USAGE, "a node of this cluster needs no certificate", "Give it the secret."
        )
    async with _open(target) as cluster:
        return await _issue(cluster, role, name, days, directory, hosts)


async def renew(
    target: Target, subject: tuple[Role, str] | None, days: int, directory: Path
) -> list[IssuedCertificate]:
    """Write a new bundle for ``subject``, or else replace each one in ``directory``."""
    async with _open(target) as cluster:
        known = dict.fromkeys((e.role, e.name) for e in _listed(cluster) if not e.revoked)
        subjects = [
            each
            for each in known
            if (each == subject if subject else bundle_path(directory, *each).exists())
        ]
        if not subjects:
            holder = f"{subject[0].value} {subject[1]}" if subject else directory
            raise CommandError(
                Exit.USAGE,
                f"{holder} has no certificate of this cluster that can be renewed",
                "`paxos cert list` shows all certificates, and `paxos cert issue` adds one.",
            )
        return [await _issue(cluster, *each, days, directory, ()) for each in subjects]


async def revoke(target: Target, role: Role, name: str) -> list[IssuedCertificate]:
    """Revoke the valid certificates of an identity, and return them."""
    async with _open(target) as cluster:
        matches = [
            each
            for each in _listed(cluster)
            if (each.role, each.name) == (role, name) and each.expires_at > time.time()
        ]
        committed = await cluster.revoke([each.serial for each in matches])
    return [each for each in matches if each.serial in committed]


async def list_issued(target: Target) -> list[tuple[IssuedCertificate, str]]:
    """Return each certificate, oldest first, and what a rotation does or did to it, if anything."""
    async with _open(target) as cluster:
        held, register = _held_secrets(cluster), read_register(cluster.policy)
        fates = dict.fromkeys(held, "outdated") | {find_newest_secret(register, held): ""}
        return [
            (certificate, fates.get(entry.signer, "cut off"))
            for entry, certificate in zip(register, _listed(cluster), strict=True)
        ]


def _open(target: Target) -> AbstractAsyncContextManager[PolicyClient]:
    return open_policy_client(target, FEATURE_CERTIFICATE_REGISTER)


def _listed(cluster: PolicyClient) -> list[IssuedCertificate]:
    revoked = set(cluster.policy.values(REVOKED))
    return [
        IssuedCertificate(Role(e.role), e.name, e.serial, e.expires_at, e.serial in revoked)
        for e in read_register(cluster.policy)
    ]


def _held_secrets(cluster: PolicyClient) -> set[str]:
    return {each for status in cluster.statuses for each in secrets_of(status)}


async def _issue(
    cluster: PolicyClient, role: Role, name: str, days: int, directory: Path, hosts: Sequence[str]
) -> IssuedCertificate:
    register = read_register(cluster.policy)
    secrets = {fingerprint(each): each for each in read_secrets()}
    trusted = _choose_authorities(cluster, register, secrets.keys())
    if role is Role.GATEWAY and not hosts:
        earlier = (e.hosts for e in reversed(register) if (e.role, e.name) == (role.value, name))
        hosts = next(earlier, certificates.LOOPBACK_HOSTS)
    authorities = [derive_authority(secrets[each]) for each in trusted]
    signer = authorities[0]
    pair = certificates.issue(signer.certificate, signer.key, WILDCARD_ID, role, name, days, hosts)
    number = max((each.number for each in register), default=0) + 1
    entry = RegisterEntry(
        number, pair.serial, role.value, name, int(pair.expires_at), trusted, tuple(hosts)
    )
    path = bundle_path(directory, role, name)
    path.parent.mkdir(parents=True, exist_ok=True)
    # Register it first, because only registered certificates can be revoked.
    expired = [each.rule for each in register if each.expires_at < time.time() - EXPIRED_LISTED_S]
    await cluster.change([entry.rule], expired)
    write_bundle(path, pair, b"".join(each.certificate for each in authorities))
    return IssuedCertificate(role, name, pair.serial, pair.expires_at, revoked=False)


def _choose_authorities(
    cluster: PolicyClient, register: Sequence[RegisterEntry], own: Collection[str]
) -> tuple[str, ...]:
    """Return the fingerprints of a new bundle's CAs, starting with the one that signs it."""
    held, state = _held_secrets(cluster), describe_secrets(cluster.statuses) or "none"
    if not held or not held.issubset(own):
        raise CommandError(
            Exit.REFUSED,
            f"this command's secrets ({','.join(own)}) are not those of the nodes ({state})",
            "Give it the same PAXOS_SECRET as the nodes: during a rotation, both secrets.",
        )
    if (newest := find_newest_secret(register, held)) is None:
        raise CommandError(
            Exit.REFUSED,
            f"the nodes hold several secrets ({state}), and no earlier certificate shows which"
            " one is new",
            "Finish the rotation first, so that the nodes hold one secret.",
        )
    if not all(newest in secrets_of(status) for status in cluster.statuses):
        raise CommandError(
            Exit.REFUSED,
            f"not every node would accept a certificate of the new secret {newest} yet ({state})",
            "First restart every node with both secrets.",
        )
    return (newest, *sorted(held - {newest}))

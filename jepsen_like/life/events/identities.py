"""Events of certificates, tokens and permissions."""

from __future__ import annotations

from jepsen_like.life.audit import audit, can_write
from jepsen_like.life.progress import expect_failed_check
from jepsen_like.life.world import World

SHORT_VALIDITY_S = 4
LONG_VALIDITY_S = 7 * 86_400
"""A revoked certificate must outlast the run, or its expiry would hide a lost revocation."""


def revoke_access(world: World) -> None:
    """Revoke a certificate, a grant and a token, all of which worked at the last checkpoint."""
    chain, ca = world.chain, world.chain.directory / "ca"
    thief, clerk, job = map(chain.new_name, ("certificate", "grant", "token"))
    token = chain.run("access", "token", job).strip()
    credentials = {job: {"PAXOS_TOKEN": token, "PAXOS_TLS_CA": str(ca / "tls" / "authority.pem")}}
    for name in thief, clerk:
        chain.issue_certificate(name, LONG_VALIDITY_S)
        credentials[name] = {"PAXOS_TLS_CERT": chain.certificate(name)}
    for name in credentials:
        chain.run("access", "grant", name, "write", "staff")

    def find_writers() -> set[str]:
        return {name for name, variables in credentials.items() if can_write(world, variables)}

    chain.wait("a grant has no effect", lambda: credentials.keys() - find_writers())
    world.checkpoints.append(audit(world))
    world.traffic.resume()
    chain.run("cert", "revoke", "client", thief, "--shared", ca)
    for name in clerk, job:
        chain.run("access", "revoke", name)
    chain.wait("a revocation has no effect", find_writers)
    # Each audit tries them all, so a long life keeps only the first and the latest.
    world.revoked_credentials = dict(list(world.revoked_credentials.items())[:3]) | credentials


def expire_certificate(world: World) -> None:
    """Let a running edge's certificate expire, and then renew all, without a restart."""
    chain = world.chain
    chain.renew_certificates()  # so that no regular renewal is due meanwhile
    chain.issue_certificate(site := world.rng.choice(chain.online_sites), SHORT_VALIDITY_S)
    chain.reboot_site(site)
    expect_failed_check(world, site, "certificate")
    chain.renew_certificates()

"""Events at the sites."""

from __future__ import annotations

from jepsen_like.life.audit import audit
from jepsen_like.life.chain import SITES
from jepsen_like.life.programs.scaling import SMALL_DISK_BYTES
from jepsen_like.life.progress import expect_failed_check
from jepsen_like.life.world import World
from jepsen_like.outcome import Violation
from paxos import typed

PHOTO_BYTES = 2**20


def reboot_sites(world: World) -> None:
    """Kill and restart every edge."""
    for site in SITES:
        world.chain.reboot_site(site)


def reimage_site(world: World) -> None:
    """Start a drained edge on an empty directory, while its till keeps running."""
    chain = world.chain
    audit(world)
    chain.wipe(site := world.rng.choice(chain.online_sites))
    world.ledger.drop_queue(site)
    chain.upstreams[site] = chain.peers
    chain.reboot_site(site)
    chain.wait_until_healthy(site)


def disconnect_site(world: World) -> None:
    """Cut a site's link until the next event has ended."""
    disconnect(world, world.rng.choice(["kiosk", "ship"]))


def fill_site_disk(world: World) -> None:
    """Send large commands during an outage, until the edge with the small disk refuses them."""
    disconnect(world, "ship")
    for _ in range(SMALL_DISK_BYTES // PHOTO_BYTES):
        error = world.traffic.sell("ship", photo=world.rng.randbytes(PHOTO_BYTES))
        if isinstance(error, typed.QueueFull):
            break
        world.chain.supervise()
    else:
        raise Violation("an edge does not report a full disk", f"the last error was {error!r}")
    expect_failed_check(world, "ship", "full")
    reconnect_sites(world)
    # An edge that lacks space drops confirmed commands, and can then not resend them.
    world.traffic.drop_receipts("ship")
    world.checkpoints.clear()


def disconnect(world: World, site: str) -> None:
    """Reboot a site with a dead link."""
    world.chain.offline_sites.add(site)
    world.chain.reboot_site(site)
    expect_failed_check(world, site, "does not follow|not caught up")


def reconnect_sites(world: World) -> None:
    """Reboot the offline sites with a working link."""
    while world.chain.offline_sites:
        world.chain.reboot_site(world.chain.offline_sites.pop())

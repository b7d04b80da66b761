"""Events that deploy the application or the library."""

from __future__ import annotations

import json
from dataclasses import replace

from jepsen_like.life.builds import Build
from jepsen_like.life.chain import Chain
from jepsen_like.life.events.sites import disconnect, reconnect_sites
from jepsen_like.life.programs.shop import SellVoucher
from jepsen_like.life.progress import expect_failed_check, restart_clients
from jepsen_like.life.world import World


def deploy(world: World) -> None:
    """Deploy a new version, with a new field and a migration."""
    _roll_out(world, _next_build(world.chain))


def roll_back(world: World) -> None:
    """Deploy a new version to all hosts but one, take a snapshot, and go back."""
    chain = world.chain
    previous, hosts = chain.build, world.rng.sample(chain.hosts, len(chain.hosts) - 1)
    chain.build = _next_build(chain)
    chain.restart_hosts(*hosts)
    chain.run("snapshot")
    chain.build = previous
    chain.restart_hosts(*hosts)


def hold_deployment(world: World) -> None:
    """Deploy a new version, but hold its migration until the next event has ended."""
    world.chain.run("upgrade", "--hold")
    world.held_version = world.held_version or world.chain.build.version
    deploy(world)


def release_deployment(world: World) -> None:
    """Let a held migration run."""
    world.chain.run("upgrade", "--release")
    world.held_version = None


def delete_version(world: World) -> None:
    """Deploy code without the oldest version and its migration."""
    build = world.chain.build
    world.chain.run("snapshot")
    _roll_out(world, replace(build, oldest_version=build.oldest_version + 1))


def delete_class(world: World) -> None:
    """Delete a command's class while an offline site still needs it, and then bring it back."""
    chain, build = world.chain, world.chain.build
    disconnect(world, "ship")
    chain.wait("an offline site refuses a sale", lambda: world.traffic.sell("ship", SellVoucher))
    chain.run("snapshot")
    _roll_out(world, replace(build, has_vouchers=False))
    reconnect_sites(world)
    expect_failed_check(world, "ship", "held.*SellVoucher")
    _roll_out(world, build)
    if world.held_version is not None:  # the commands that a version adds wait for its switch
        expect_failed_check(world, "ship", "upgrade --release")
        release_deployment(world)


def upgrade(world: World) -> None:
    """Install the library under test on the hosts and then elsewhere, and raise the level."""
    chain = world.chain
    chain.library = chain.latest_library
    chain.restart_hosts(*chain.hosts)
    restart_clients(world)
    raise_feature_level(world)


def raise_feature_level(world: World) -> None:
    """Run ``paxos upgrade``."""
    world.chain.run("upgrade")
    for sale in world.ledger.sales:  # below level 11, a sale's IDs depend on its slot
        sale.has_stable_ids = False


def toggle_confirmation(world: World) -> None:
    """Switch between confirming all results, and only those around deployments."""
    is_always = json.loads(world.chain.run("policy", "--json")).get("confirm") == "always"
    world.chain.run("policy", "--confirm", "deployments" if is_always else "always")


def _next_build(chain: Chain) -> Build:
    build = replace(chain.build, version=chain.build.version + 1)
    return build if chain.is_upgraded else replace(build, loop_migrations_through=build.version)


def _roll_out(world: World, build: Build) -> None:
    chain = world.chain
    chain.build = build
    chain.restart_hosts(*world.rng.sample(chain.hosts, len(chain.hosts)))

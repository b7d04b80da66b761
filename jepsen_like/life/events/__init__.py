"""The events of a life. Each is a procedure from the manual, or an accident and its remedy.

An event is a function of the ``World``, and runs while the tills sell. To add one, list it here.
"""

from __future__ import annotations

from collections.abc import Callable

from jepsen_like.life.events import code, history, hosts, identities, sites
from jepsen_like.life.world import World

Event = Callable[[World], None]


def _by_name(*events: Event) -> dict[str, Event]:
    return {event.__name__.replace("_", "-"): event for event in events}


PAIRED = _by_name(
    *(hosts.replace_host, hosts.move_hosts, hosts.change_address, hosts.wipe_disk),
    *(hosts.grow, hosts.shrink),
    *(identities.revoke_access, identities.expire_certificate, sites.reimage_site),
    *(code.deploy, code.roll_back, code.hold_deployment, code.delete_version, code.delete_class),
    code.upgrade,
    *(history.restore, history.lose_all_disks, history.recover),
    *(history.snapshot, history.purge, history.extend_retention, history.move_archive),
)
"""The events that change membership, identity, code or stored history."""

ROUTINE = _by_name(
    *(sites.fill_site_disk, sites.disconnect_site, sites.reboot_sites),
    *(hosts.kill_leader, hosts.kill_all, hosts.hand_over, hosts.tune),
    *(code.toggle_confirmation, history.import_sales),
)
"""The events that a schedule puts between the pairs."""

EVENTS = PAIRED | ROUTINE | _by_name(history.outlive_retention)

ENDINGS: dict[str, Event] = {
    "hold-deployment": code.release_deployment,
    "disconnect-site": sites.reconnect_sites,
}
"""What ends the events that last through the next one, such as an outage during a restore."""

"""The fence that keeps a copy of a cluster out of the original's archive.

A node writes only while it holds the key in the archive's owner record, which changes only by
conditional puts. A copy has the cluster's ID and data, but no valid key:

- A node stores its keys together with its place: its address and the inode of its identity file.
  They are void elsewhere, so a copy is refused even while the original is stopped.
- The leader rotates the key once a minute, and a cluster of one also at each start. That refuses a
  clone of a whole disk, which may have the same place.
- A node must also hold one of the secrets that the record names, if it names any.

Members tell each other their keys. So a failover needs no handover, and a node that joins or moves
gets the key from its peers. A new key is stored and announced before the record names it, so no
crash locks the cluster out. A leader that no peer hears steps down long before that rotation is
due. Only a cluster that moves as a whole needs an operator.

A lease in place of the key would admit a copy whenever the original is stopped, and would delay
uploads after every failover.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple, NoReturn

from paxos.archive import intervals
from paxos.archive.errors import ArchiveUnreachable, HistoryCorrupt
from paxos.archive.files import ClusterArchive
from paxos.archive.host import Host
from paxos.archive.owner import KeyRing, OwnerRecord
from paxos.archive.steps import Steps, call
from paxos.core.errors import PaxosError

UPDATE_ATTEMPTS_MAX = 5
"""A conditional put fails if another task or member has updated the record meanwhile."""

TAKE_OVER = "`paxos archive take-over`"
_FOREIGN_TEXT = (
    "belongs to another deployment of this cluster, so this one writes nothing there. If this is a"
    " copy, stop it, or give it its own archive with `paxos policy --archive`. If the cluster has"
    f" moved, or its disks were restored, stop any other deployment and run {TAKE_OVER}"
)
_MISSING_TEXT = (
    "has disappeared. Mount its volume on every node, or correct the endpoint. If it is lost for"
    f" good, start it again with {TAKE_OVER}"
)
_OTHER_SECRET_TEXT = (
    "is closed to this cluster, because the archive is that of a cluster with another secret. Give"
    " this one its own archive with `paxos policy --archive`. If it is the same cluster, and you"
    f" have replaced its secret without a rotation, run {TAKE_OVER}"
)


class NodeSecrets(NamedTuple):
    """A node's secrets, as far as the archive is concerned.

    Attributes:
        held: Their fingerprints.
        is_required: Whether the node refuses plaintext, so that all members have a secret.
        belongs_to_others: Returns whether the archive is that of other secrets. It blocks.
    """

    held: tuple[str, ...] = ()
    is_required: bool = False
    belongs_to_others: Callable[[], bool] | None = None


NO_SECRETS = NodeSecrets()


class NotOwner(PaxosError):
    """The node may not write the archive."""


class Fence:
    """One node's right to write a cluster's archive.

    Attributes:
        record: The owner record when this node last held its key. The key is 0 before that.
        next_key: The key that this node proposes for the record, or 0. It is saved before it is
            set here, so that a crash cannot lock the node out with its own key.
        responded_at: When a read of the owner record last got a response, or else the start.
        has_conditional_puts: Whether the store enforces them, or None until that has been tested.
            False is final, because the test would overwrite the record in such a store.
    """

    def __init__(
        self,
        archive: ClusterArchive,
        host: Host,
        keys: KeyRing,
        announce: Callable[[], None],
        secrets: NodeSecrets = NO_SECRETS,
    ) -> None:
        self._archive = archive
        self._host = host
        self._keys = keys
        self._announce = announce
        self._secrets = secrets
        self._fingerprints = tuple(sorted(secrets.held)) if secrets.is_required else ()
        now = host.view().now
        self.record = OwnerRecord(0)
        self.next_key = 0
        self.responded_at = now
        self.has_conditional_puts: bool | None = None
        # The keys as the node's disk has them. They lag behind ``_keys`` until ``save`` has run.
        self._saved = keys.text
        # Until then, the node writes without reading the record again. It counts from the start of
        # a successful read, so a slow response cannot extend it. Each read first sets it to 0.
        self._valid_until = now
        # When a leader next replaces the key. A rotation that fails leaves it due.
        self._next_rotation_at = now
        self._next_put_at = now  # when a follower shows again that it may write
        # A follower first gives the leader time to create the record and announce its key.
        self._next_read_at = now + intervals.FOLLOWER_DELAY_S

    def learn(self, key: int, next_key: int) -> None:
        """Take the keys that a member has announced."""
        self._keys.is_holder |= bool(key)
        self._keys.add(key)
        self._keys.add(next_key)

    def save(self) -> Steps[None]:
        """Store the keys, if they have changed."""
        if (text := self._keys.text) != self._saved:
            yield from call(self._host.save_keys, self._keys)
            self._saved = text

    def confirm(self) -> Steps[None]:
        """Check that this node may write now.

        Raises:
            NotOwner: It may not.
        """
        if self._host.view().now >= self._valid_until:
            yield from self._read()

    def update(self, change: Callable[[OwnerRecord], OwnerRecord]) -> Steps[None]:
        """Change the owner record, if this node holds its key."""
        for _ in range(UPDATE_ATTEMPTS_MAX):
            record, version = yield from self._read()
            changed = change(record)
            if changed == record or (yield from call(self._archive.swap_owner, changed, version)):
                self.record = changed
                return
        raise ArchiveUnreachable(
            f"{self._archive.location} keeps rejecting conditional puts. If the store does not"
            " support them, set AWS_CONDITIONAL_PUT=disabled on every node"
        )

    def record_secrets(self) -> Steps[None]:
        """Make the record name the leader's secrets, so that it follows a rotation."""
        secrets = self._fingerprints
        if secrets and secrets != self.record.secrets and self._host.view().is_leader:
            yield from self.update(lambda record: record._replace(secrets=secrets))

    def maintain(self) -> Steps[None]:
        """Rotate the key on the leader. On the others, check that they could take its place."""
        view = self._host.view()
        is_due = (
            view.now >= self._next_rotation_at
            or self.record.is_fenced != self._host.view().has_directory
        )
        if view.is_leader and is_due:
            yield from self._rotate()
            self._next_rotation_at = view.now + intervals.CHECK_INTERVAL_S
        elif view.now >= self._next_read_at:
            yield from self._read()
            if not view.is_leader and view.now >= self._next_put_at:
                yield from self._try_put()
        else:
            if self.record.gaps:  # an operator may accept them at any time
                yield from self.confirm()
            return
        self._next_read_at = self._host.view().now + intervals.CHECK_INTERVAL_S

    def _rotate(self) -> Steps[None]:
        yield from self.confirm()
        is_alone = self._host.view().is_alone
        is_fenced = self._host.view().has_directory
        if is_alone:  # no peer has to learn it first, and a clone must not hold it
            yield from self._propose()
        key = self.next_key if is_fenced else 0
        yield from self.update(lambda r: r._replace(key=key or r.key, is_fenced=is_fenced))
        if is_fenced and not is_alone:
            yield from self._propose()
        if self.has_conditional_puts is None:
            yield from self._try_put()

    def _try_put(self) -> Steps[None]:
        """Make a put whose condition fails. That needs the right to write, but changes nothing."""
        if self.has_conditional_puts is not False:  # otherwise it could undo another node's update
            is_stored = yield from call(self._archive.swap_owner, self.record, '"outdated"')
            self.has_conditional_puts = not is_stored
        self._next_put_at = self._host.view().now + intervals.PUT_CHECK_INTERVAL_S

    def _propose(self) -> Steps[None]:
        self._keys.add(key := self._host.random_key())
        yield from self.save()
        self.next_key = key
        self._announce()

    def _read(self) -> Steps[tuple[OwnerRecord, str]]:
        started_at = self._host.view().now
        self._valid_until = 0.0  # if the read fails, the node must not write
        must_exist = self._keys.is_established  # another task may create it during the request
        try:
            found = yield from call(self._archive.read_owner)
            if found is None:
                yield from self._create(must_exist)
                found = yield from call(self._archive.read_owner)
        except HistoryCorrupt:
            yield from self._refuse(f"has a corrupt owner record. Replace it with {TAKE_OVER}")
        self.responded_at = self._host.view().now
        if found is None:
            raise ArchiveUnreachable(f"{self._archive.location} has lost a write")
        record = found[0]
        if record.secrets and set(record.secrets).isdisjoint(self._secrets.held):
            yield from self._refuse(_OTHER_SECRET_TEXT)
        if record.is_fenced and record.key not in self._keys:
            yield from self._refuse(_FOREIGN_TEXT)
        self.learn(record.key, 0)
        self.record = record
        self._keys.current = record.key
        self._valid_until = started_at + intervals.OWNERSHIP_VALID_S
        return found

    def _create(self, has_existed: bool) -> Steps[None]:
        if has_existed:
            if not (yield from call(self._archive.has_files)):
                yield from self._refuse(_MISSING_TEXT)
            if not self._keys.is_holder:
                yield from self._refuse(_FOREIGN_TEXT)
        elif (check := self._secrets.belongs_to_others) and (yield from call(check)):
            yield from self._refuse(_OTHER_SECRET_TEXT)
        yield from self._propose()
        record = self.record._replace(
            key=self.next_key, is_fenced=self._host.view().has_directory, secrets=self._fingerprints
        )
        yield from call(self._archive.swap_owner, record, None)

    def _refuse(self, reason: str) -> Steps[NoReturn]:
        if not self.next_key:  # for the operator's command
            yield from self._propose()
        raise NotOwner(f"{self._archive.location} {reason}")

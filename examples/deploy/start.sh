#!/bin/sh
# Start the replica whose data is in $PAXOS_DATA (default: /data).
#
#   start.sh ARCHIVE [OPTION...]    options are passed to `paxos serve`
#
# On the first start, the data is unpacked from ARCHIVE. Never reuse an archive after its replica has
# run. A replica that lost its data has also lost its votes, and must be replaced with a new node
# (paxos member replace).
set -eu

data=${PAXOS_DATA:-/data}
archive=$1
shift
if [ ! -e "$data/cluster.toml" ]; then
    if [ ! -e "$archive" ]; then
        echo "$data holds no replica, and there is no $archive" >&2
        exit 2
    fi
    # Unpack cluster.toml last, because it marks the directory as complete. Sync, so that a power
    # failure after the first vote cannot lose the unpacked files.
    tar xzf "$archive" -C "$data" --exclude cluster.toml
    sync
    tar xzf "$archive" -C "$data" cluster.toml
    sync
    # Delete the archive, or a replica that loses its volume would restart from it without its votes.
    rm -f "$archive" 2>/dev/null || echo "cannot delete $archive: remove it manually" >&2
    sync
fi
directory=$(echo "$data"/node-*)
exec paxos serve --config "$data/cluster.toml" --node "${directory##*-}" --log-format json "$@"

#!/bin/sh
# Start the replica whose data is in $PAXOS_DATA (/data if it is not set).
#
#   start.sh ARCHIVE [OPTION...]    options are those of `paxos serve`
#
# The first time, its data comes from the archive that its machine got. Never put an archive back
# once its replica has run: a replica that lost its data has forgotten its votes, and needs a new
# one in its place (paxos member replace).
set -eu

data=${PAXOS_DATA:-/data}
archive=$1
shift
if [ ! -e "$data/cluster.toml" ]; then
    if [ ! -e "$archive" ]; then
        echo "$data holds no replica, and there is no $archive" >&2
        exit 2
    fi
    # The file last: with it, the directory is whole. And a power failure after the first vote must
    # not empty it.
    tar xzf "$archive" -C "$data" --exclude cluster.toml
    sync
    tar xzf "$archive" -C "$data" cluster.toml
    sync
    # Else a replica whose volume is lost would begin from it again, without its votes.
    rm -f "$archive" 2>/dev/null || echo "$archive cannot be deleted from here: take it away" >&2
    sync
fi
directory=$(echo "$data"/node-*)
exec paxos serve --config "$data/cluster.toml" --node "${directory##*-}" --log-format json "$@"

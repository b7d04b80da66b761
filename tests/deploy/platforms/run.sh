#!/bin/bash
# `make platforms`: runs each scenario in a new sandbox.
# tests/harness.md says what that needs.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd) repository=$(git rev-parse --show-toplevel)
cache=${CACHE:-$repository/build/platforms}
all=$(basename -s .sh "$here"/scenarios/*.sh | xargs)
refuse() { echo "make platforms: $1" >&2; exit 2; }

for scenario; do
    [[ -f $here/scenarios/$scenario.sh ]] || refuse "'$scenario' is no scenario; choose from: $all"
done
((EUID == 0)) || refuse "run it as root, which alone can map a range of user IDs"
[[ -d /sys/fs/cgroup/memory ]] || refuse "the sandbox needs Linux with cgroup v1"
unshare --user --net true || refuse "this machine forbids user namespaces"
for tool in mmdebstrap micromamba; do
    command -v $tool >/dev/null || refuse "install $tool first"
done

released=$(cd "$repository" && "$PYTHON" -m tests.golden.release latest) # the sandbox has no history
released_source=$(cd "$repository" && "$PYTHON" -m tests.golden.release latest --source)
mkdir -p "$cache" && cd "$cache"
bash "$here/download.sh" "$repository"

trap 'exit 130' INT TERM # instead of going on with the next scenario
failed=''
for scenario in ${*:-$all}; do
    echo "=== $scenario"
    rm -rf "$scenario"
    cp -a machine "$scenario"
    cp -a base.tar wheels "$scenario"
    mkdir "$scenario/repository" "$scenario/released"
    cp -r "$released" "$released_source/examples" "$scenario/released"
    git -C "$repository" ls-files -z | tar -c -C "$repository" --null -T - | tar -x -C "$scenario/repository"
    if "$PYTHON" "$here/sandbox.py" "$scenario" \
        "cd /repository/tests/deploy/platforms; . ./common.sh; . scenarios/$scenario.sh"; then
        echo "=== $scenario passed"
        rm -rf "$scenario"
    else
        echo "=== $scenario FAILED; its logs are in $PWD/$scenario/var/log"
        failed+=" $scenario"
    fi
done
[[ -z $failed ]] || refuse "failed:$failed"

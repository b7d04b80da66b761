# The only step with a network. It fills the current directory, and keeps what is already there.
set -euo pipefail

debian() {
    unshare --mount mmdebstrap --quiet --dpkgopt=force-unsafe-io \
        --dpkgopt=path-exclude=/usr/share/{doc,man,locale}/\* trixie "$@"
}

if [[ ! -f base.tar ]]; then
    echo "building a stand-in for python:3.15-slim from packages"
    rm -rf python # Debian's is too old
    micromamba create --quiet --yes --prefix "$PWD/python/usr/local" --relocate-prefix /usr/local \
        --override-channels --channel conda-forge python=3.15 pip
    mkdir python/usr/bin
    ln -s ../local/bin/python python/usr/bin/python
    # Appending Python to the archive would list some directories twice, which `docker import` refuses.
    # Without libc.conf, the libraries in /usr/local/lib do not replace Debian's, such as D-Bus's libexpat.
    debian partial.tar --variant=essential --include=passwd --customize-hook='sync-in python/usr /usr' \
        --customize-hook='rm "$1/etc/ld.so.conf.d/libc.conf"'
    tar --delete -f partial.tar ./dev # a user namespace cannot create devices
    mv partial.tar base.tar
fi

if [[ ! -d machine ]]; then
    echo "downloading Docker and systemd"
    rm -rf partial
    debian partial --variant=extract \
        --include=systemd,dbus,mount,procps,iproute2,iptables,curl,openssl,openssh-server \
        --include=docker.io,docker-cli,docker-compose,docker-buildx,containernetworking-plugins
    tar -xf base.tar -C partial
    for name in ip{,6}tables{,-save,-restore}; do ln -sf xtables-legacy-multi "partial/usr/sbin/$name"; done
    mv partial machine
fi

if [[ ! -x conda/bin/kubelet ]]; then
    echo "downloading Kubernetes"
    micromamba create --quiet --yes --prefix "$PWD/conda" --override-channels --channel conda-forge \
        kubernetes-{server,node,client}=1.34 etcd coredns
fi

if ! cmp -s "$1/pyproject.toml" wheels/pyproject.toml; then
    echo "downloading the dependencies"
    "$PYTHON" -m pip download --quiet --dest wheels --python-version 3.15 --only-binary :all: \
        "$1[metrics,s3]" hatchling fastapi uvicorn
    cp "$1/pyproject.toml" wheels
fi

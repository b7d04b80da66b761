"""An unprivileged machine without a route out: ``python sandbox.py ROOT_DIRECTORY SCRIPT``.

Its root is an ordinary user outside, so no daemon in it can change a machine-wide setting. Its
cgroups are children of the caller's, so the caller's limits still apply. When the script ends, the
kernel kills every process in it.
"""

import ctypes
import os
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import NoReturn

ROOT_ID = 200_000
"""The outside user and group of the sandbox's root."""

CLONE_NEWUSER = 0x10000000
TIMEOUT_S = 3600

BOOT = """
mount -c --bind "$1" "$1"  # -c: this user may lack access to the parent directories
mkdir -p "$1/opt/conda"; mount -c --bind conda "$1/opt/conda"; cd -P "$1"
mount -c -t proc proc proc; mount -c -t sysfs sys sys
for each in dev run sys/fs/cgroup; do mount -c -t tmpfs -o mode=755 tmpfs $each; done
for each in null zero full random urandom tty; do
    touch dev/$each; mount -c --bind /dev/$each dev/$each
done
mkdir old dev/pts dev/shm; pivot_root . old; cd /; hash -r; umount -l /old; mount --make-rshared /
mount -t devpts -o newinstance,ptmxmode=666 pts dev/pts
ln -s pts/ptmx dev/ptmx; ln -s /proc/self/fd dev/fd
while IFS=: read -r _ controller _; do
    name=${controller#name=}; path=/sys/fs/cgroup/${name:-unified}; mkdir $path
    case $controller in
        '') mount -t cgroup2 cgroup $path ;;
        name=*) mount -t cgroup -o none,$controller cgroup $path ;;
        *) mount -t cgroup -o $controller cgroup $path ;;
    esac
done </proc/self/cgroup
hostname sandbox; ip link set lo up
ip link add host type bridge; ip address add 10.99.0.1/24 dev host; ip link set host up
echo nameserver 10.99.0.1 >/etc/resolv.conf; echo 127.0.0.1 localhost sandbox >/etc/hosts
timeout "$3" bash -c "$2" & wait $!  # this shell is PID 1, and stays to reap orphans
"""


def create_cgroup(line: str, stack: ExitStack) -> Path:
    """Create a child of the cgroup in a line of ``/proc/self/cgroup``."""
    _, controller, own = line.split(":")
    name = controller.removeprefix("name=") or "unified"
    group = Path(f"/sys/fs/cgroup/{name}{own}/paxos-sandbox-{os.getpid()}")
    group.mkdir()
    stack.callback(remove_cgroup, group)
    if name == "cpuset":
        for key in ("cpuset.cpus", "cpuset.mems"):
            (group / key).write_text((group.parent / key).read_text())
    if (shares := group / "cpu.shares").exists():
        shares.write_text("2048")  # by default, all its processes together would count as one
    for path in (group, *group.iterdir()):
        os.chown(path, ROOT_ID, ROOT_ID)
    return group


def remove_cgroup(group: Path) -> None:
    for directory, _, _ in os.walk(group, topdown=False):
        os.rmdir(directory)


def boot(root: str, script: str) -> NoReturn:
    """Enter a user namespace, wait until the parent has mapped its IDs, and run the script."""
    try:
        if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWUSER):
            raise OSError(os.strerror(ctypes.get_errno()))
        os.kill(os.getpid(), signal.SIGSTOP)
        os.setgroups([])
        os.setgid(0)
        os.setuid(0)
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # Python ignores it, and exec keeps that
        namespaces = ("--net", "--pid", "--mount", "--uts", "--ipc", "--cgroup", "--kill-child")
        os.execvpe(
            "unshare",
            ["unshare", *namespaces, "bash", "-ec", BOOT, "boot", root, script, str(TIMEOUT_S)],
            {"HOME": "/root", "PATH": "/usr/sbin:/usr/bin:/opt/conda/bin"},
        )
    except OSError as error:
        print(f"cannot create the sandbox: {error}", file=sys.stderr)
    finally:
        os._exit(1)


def main(root: str, script: str) -> int:
    subprocess.run(["chown", "-hR", f"{ROOT_ID}:{ROOT_ID}", root], check=True)
    if (child := os.fork()) == 0:
        boot(root, script)
    if not os.WIFSTOPPED(os.waitpid(child, os.WUNTRACED)[1]):
        return 1

    def stop(*_: object) -> None:
        # Kill PID 1, so that the child outlives all processes, and the cgroups are empty by then.
        subprocess.run(["pkill", "-KILL", "--parent", str(child)], check=False)

    with ExitStack() as stack:
        try:
            for line in Path("/proc/self/cgroup").read_text().split():
                (create_cgroup(line, stack) / "cgroup.procs").write_text(str(child))
            for name in ("uid_map", "gid_map"):
                Path(f"/proc/{child}/{name}").write_text(f"0 {ROOT_ID} 65536")
        except OSError as error:
            print(f"cannot create the sandbox: {error}", file=sys.stderr)
            os.kill(child, signal.SIGKILL)
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, stop)
        os.kill(child, signal.SIGCONT)
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))

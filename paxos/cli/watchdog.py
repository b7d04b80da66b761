"""The watchdog: a parent process that ends a command, and its descendants, before a lease expires.

``paxos lock`` and ``paxos worker`` hold leases, but cannot end their commands if they are killed or
suspended themselves. These lease holders therefore start each command through this script (see
``paxos.cli.supervised``). The watchdog runs outside the holder's process group. It ends the command
when the socket to the holder closes, or when the holder stops extending the deadline.

Each message on the socket is one line with a word and a number:

- to the watchdog: ``deadline SECONDS`` (on the clock of ``now()``) and ``signal NUMBER``;
- from the watchdog: ``started PID``, ``error ERRNO``, ``exited STATUS`` and ``expired 0``.

The watchdog exits once all the processes that it must end have exited. On Linux it is a subreaper,
so it finds every descendant. On other systems, it misses a descendant that has been orphaned and
has also left the command's process group.

A watchdog is started for every task, so this module imports as little as possible, and nothing from
this project.
"""

from __future__ import annotations

import fcntl
import os
import select
import signal
import sys
import time

POLL_INTERVAL_S = 0.01
"""Interval at which the watchdog checks whether processes have exited."""

SLEEP_MAX_S = 0.25
"""Maximum sleep. Timers pause while the machine is suspended, but the lease keeps expiring."""

LINGER_GRACE_PERIODS = 2
"""How long descendants may run after the command exits, as a multiple of the grace period.

They may need this time, for example to flush a pipe.
"""

_IS_LINUX = sys.platform == "linux"
_PR_SET_PDEATHSIG, _PR_SET_CHILD_SUBREAPER = 1, 36
_LIVENESS_FD_MIN = 100  # above the descriptors that shell scripts use
_CLOCK = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC_RAW", time.CLOCK_MONOTONIC))


def now() -> float:
    """Return seconds on a system-wide clock that also runs while the machine is suspended."""
    return time.clock_gettime(_CLOCK)


class Watchdog:
    """Runs one command.

    Args:
        control_fd: File descriptor of the socket to the lease holder.
        deadline: When the command gets SIGTERM, unless the holder extends it.
        grace_s: Time from SIGTERM to SIGKILL.
        new_process_group: Whether the command gets its own process group. Otherwise it stays in the
            holder's, so that it can use the terminal.
    """

    def __init__(
        self, control_fd: int, deadline: float, grace_s: float, *, new_process_group: bool
    ) -> None:
        self._control_fd = control_fd
        self._poller = select.poll()  # ``select`` fails on the high descriptors of a busy worker
        self._poller.register(control_fd, select.POLLIN)
        self._deadline = deadline
        self._grace_s = grace_s
        self._new_process_group = new_process_group
        self._session_id = os.getsid(0)
        self._pid = 0
        self._status: int | None = None
        self._signaled = False
        self._recv_buffer = b""
        self._descendants: set[int] = set()  # descendants seen so far, which may be orphans by now
        self._unkillable_pids: set[int] = set()

    def run(self, command: list[str]) -> None:
        """Run ``command``, and return when it and its descendants have ended."""
        while self._poller.poll(0):  # the holder may have sent messages during startup
            if not self._receive():
                return
        if now() >= self._deadline:
            self._send("expired", 0)
            return
        os.set_inheritable(self._control_fd, False)
        try:
            wakeup_fd = self._start(command)
        except OSError as error:
            self._send("error", error.errno or 0)
            return
        try:
            self._watch(wakeup_fd)
        finally:
            self._terminate_processes()

    def _start(self, command: list[str]) -> int:
        """Start the command; return a descriptor that becomes readable when a child exits."""
        _prctl(_PR_SET_CHILD_SUBREAPER, 1)
        wakeup_fd, wakeup_write_fd = os.pipe()
        os.set_blocking(wakeup_write_fd, False)
        signal.signal(signal.SIGCHLD, lambda *_: None)
        # All other signals stay blocked here: `pkill` and Ctrl-C are meant for the other processes.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        failure, report = os.pipe()
        liveness_fd, _liveness_write_fd = os.pipe()
        watchdog = os.getpid()
        self._pid = os.fork()
        if not self._pid:
            try:
                self._prepare_child(watchdog, liveness_fd)
                signal.pthread_sigmask(signal.SIG_SETMASK, mask)
                os.execvp(command[0], command)  # noqa: S606 - the user's own command
            except OSError as error:
                os.write(report, b"%d" % (error.errno or 0))
            finally:
                os._exit(127)
        if not self._new_process_group:
            os.setsid()  # so that Ctrl-Z and signals to the shell job miss the watchdog
        signal.set_wakeup_fd(wakeup_write_fd, warn_on_full_buffer=False)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGCHLD])
        os.close(report)
        if number := os.read(failure, 16):  # a successful exec closes the pipe
            os.waitpid(self._pid, 0)
            raise OSError(int(number), "exec")
        null_fd = os.open(os.devnull, os.O_RDWR)
        for stream in (0, 1):  # a pipe must close when the command closes it
            os.dup2(null_fd, stream)
        self._send("started", self._pid)
        return wakeup_fd

    def _prepare_child(self, watchdog_pid: int, liveness_fd: int) -> None:
        """Restore the signals that Python changed, and make the child die if the watchdog dies."""
        for number in (signal.SIGPIPE, signal.SIGXFSZ):
            signal.signal(number, signal.SIG_DFL)
        if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
            signal.signal(signal.SIGINT, signal.SIG_DFL)
        if self._new_process_group:
            os.setpgid(0, 0)
        if self._new_process_group and sys.platform == "linux":
            # The watchdog is the only writer of this pipe. When the watchdog dies, the pipe closes
            # and the kernel sends SIGKILL to the command's process group. This works even after
            # `pkill -9 -f paxos`, which kills both the holder and the watchdog.
            fcntl.fcntl(liveness_fd, fcntl.F_SETOWN, -os.getpid())
            fcntl.fcntl(liveness_fd, fcntl.F_SETSIG, signal.SIGKILL)
            fcntl.fcntl(liveness_fd, fcntl.F_SETFL, os.O_ASYNC)
            highest = os.sysconf("SC_OPEN_MAX") - 1
            fcntl.fcntl(liveness_fd, fcntl.F_DUPFD, min(_LIVENESS_FD_MIN, highest))
        _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        if os.getppid() != watchdog_pid:
            os._exit(127)

    def _watch(self, wakeup_fd: int) -> None:
        """Serve the holder until the command exits, the holder is gone or the deadline passes."""
        self._poller.register(wakeup_fd, select.POLLIN)
        while True:
            ready = dict(self._poller.poll(1000 * min(max(self._deadline - now(), 0), SLEEP_MAX_S)))
            if wakeup_fd in ready:
                os.read(wakeup_fd, 4096)
            self._reap()
            if self._status is not None:
                return
            if self._control_fd in ready:
                if not self._receive():
                    return
            elif now() >= self._deadline:
                self._send("expired", 0)
                return

    def _receive(self) -> bool:
        """Handle the holder's messages; return False if it has closed the socket."""
        try:
            data = os.read(self._control_fd, 4096)
        except ConnectionError:
            return False
        *lines, self._recv_buffer = (self._recv_buffer + data).split(b"\n")
        for word, number in map(bytes.split, lines):
            if word == b"deadline":
                self._deadline = float(number)
            else:
                self._signaled = True
                self._kill(-self._pid if self._new_process_group else self._pid, int(number))
        return bool(data)

    def _send(self, word: str, number: int) -> None:
        try:
            os.write(self._control_fd, f"{word} {number}\n".encode())
        except ConnectionError:
            pass  # the holder is gone, which ``_receive`` notices

    def _terminate_processes(self) -> None:
        """Send SIGTERM to the remaining processes, and SIGKILL after the grace period."""
        # A command that ends normally may have started a service, as `pg_ctl start` does.
        skip_daemons = self._status is not None and self._status >= 0 and not self._signaled
        if self._status is not None:
            linger_deadline = now() + LINGER_GRACE_PERIODS * self._grace_s
            self._wait(min(linger_deadline, self._deadline), skip_daemons)
        kill_at = min(now(), self._deadline) + self._grace_s
        if now() < kill_at:
            for pid in self._running_pids(skip_daemons):
                self._kill(pid, signal.SIGTERM)
                self._kill(pid, signal.SIGCONT)  # a stopped process cannot handle SIGTERM
            self._wait(kill_at, skip_daemons)
        if self._new_process_group:
            self._kill(-self._pid, signal.SIGKILL)
        while remaining := self._running_pids(skip_daemons):
            for pid in remaining:
                self._kill(pid, signal.SIGKILL)
            time.sleep(POLL_INTERVAL_S)
        self._reap()
        for pid in sorted(self._unkillable_pids):
            os.write(2, b"paxos: no permission to end process %d of the command\n" % pid)

    def _wait(self, until: float, skip_daemons: bool) -> None:
        while now() < until and self._running_pids(skip_daemons):
            time.sleep(POLL_INTERVAL_S)

    def _reap(self) -> bool:
        """Collect exited children; return whether any child is left."""
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                return False
            if not pid:
                return True
            if pid == self._pid:
                self._status = os.waitstatus_to_exitcode(status)
                self._send("exited", self._status)

    def _running_pids(self, skip_daemons: bool) -> set[int]:
        """Return the command's running processes.

        With ``skip_daemons``, omit daemons, which are the processes in another session.
        """
        if not self._reap() and _IS_LINUX:
            return set()
        table = process_table()
        children: dict[int, list[int]] = {}
        for pid, (parent, _, _) in table.items():
            children.setdefault(parent, []).append(pid)
        pending = [*children.get(os.getpid(), ()), *(self._descendants & table.keys())]
        if self._new_process_group:
            pending += [pid for pid, (_, group, _) in table.items() if group == self._pid]
        self._descendants = set()
        while pending:
            if (pid := pending.pop()) not in self._descendants:
                self._descendants.add(pid)
                pending += children.get(pid, ())
        running = {pid for pid in self._descendants - self._unkillable_pids if table[pid][2]}
        if self._status is None and self._pid not in self._unkillable_pids:
            running.add(self._pid)  # even if the process table does not list it
        return {pid for pid in running if not skip_daemons or _session_id(pid) == self._session_id}

    def _kill(self, pid: int, number: int) -> None:
        try:
            os.kill(pid, number)
        except ProcessLookupError:
            pass  # it has exited
        except PermissionError:
            if pid > 0 and number == signal.SIGKILL:
                self._unkillable_pids.add(pid)


def process_table() -> dict[int, tuple[int, int, bool]]:
    """Return for each process ID its parent, its process group, and whether it still runs."""
    return _read_proc_table() if _IS_LINUX else _read_ps_table()


def _read_proc_table() -> dict[int, tuple[int, int, bool]]:
    table = {}
    for name in filter(str.isdigit, os.listdir("/proc")):
        try:
            with open(f"/proc/{name}/stat", "rb") as file:
                fields = file.read().rpartition(b")")[2].split()
        except OSError:
            continue  # it has exited, or is hidden from this user
        if fields:
            # A process whose main thread has exited shows as a zombie while other threads run.
            is_running = fields[0] != b"Z" or int(fields[17]) > 1
            table[int(name)] = int(fields[1]), int(fields[2]), is_running
    return table


def _read_ps_table() -> dict[int, tuple[int, int, bool]]:
    import subprocess

    command = ["/bin/ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid=", "-o", "stat="]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as ps:
        rows = map(bytes.split, ps.communicate()[0].splitlines())
    return {
        int(pid): (int(parent), int(group), not state.startswith(b"Z"))
        for pid, parent, group, state in rows
        if int(pid) != ps.pid
    }


def _session_id(pid: int) -> int | None:
    try:
        return os.getsid(pid)
    except OSError:
        return None  # it has exited


def _prctl(option: int, value: int) -> None:
    if _IS_LINUX:
        import ctypes

        if ctypes.CDLL(None, use_errno=True).prctl(option, ctypes.c_ulong(value), 0, 0, 0):
            raise OSError(ctypes.get_errno(), "prctl")


def _main(
    control_fd: str,
    deadline: str,
    grace_s: str,
    new_process_group: str,
    lc_ctype: str,
    *command: str,
) -> None:
    # Python sets LC_CTYPE in the C locale. ``lc_ctype`` is "=VALUE", or empty if unset.
    if lc_ctype:
        os.environ["LC_CTYPE"] = lc_ctype[1:]
    else:
        os.environ.pop("LC_CTYPE", None)
    watchdog = Watchdog(
        int(control_fd), float(deadline), float(grace_s), new_process_group=new_process_group == "1"
    )
    watchdog.run(list(command))


if __name__ == "__main__":
    _main(*sys.argv[1:])

"""TCP proxies on loopback that a test can cut."""

from __future__ import annotations

import socket
import threading
from contextlib import suppress


class Link:
    """Forwards its own ``port`` to ``target``, unless it is cut."""

    def __init__(self, target: int) -> None:
        self._target = target
        self._server = socket.create_server(("127.0.0.1", 0))
        self.port = self._server.getsockname()[1]
        self._sockets: list[socket.socket] = []
        self._lock = threading.Lock()
        self._is_cut = self._is_closed = False
        self._threads = [threading.Thread(target=self._accept)]
        self._threads[0].start()

    def cut(self, is_cut: bool = True) -> None:
        with self._lock:
            self._is_cut = is_cut
            for each in self._sockets if is_cut else ():
                _shut_down(each)

    def close(self) -> None:
        self.cut()
        self._is_closed = True
        socket.create_connection(("127.0.0.1", self.port)).close()  # ends the wait in ``accept``
        for thread in self._threads:
            thread.join()
        self._server.close()

    def _accept(self) -> None:
        while not self._is_closed:
            thread = threading.Thread(target=self._serve, args=self._server.accept()[:1])
            thread.start()
            self._threads.append(thread)

    def _serve(self, near: socket.socket) -> None:
        # The target may be down, which the caller sees as a closed connection.
        with near, suppress(OSError), socket.create_connection(("127.0.0.1", self._target)) as far:
            with self._lock:
                if self._is_cut:
                    return
                self._sockets += [near, far]
            back = threading.Thread(target=_pump, args=(far, near))
            back.start()
            _pump(near, far)
            back.join()


def _pump(source: socket.socket, sink: socket.socket) -> None:
    with suppress(OSError):  # either side was reset
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(65_536):
            sink.sendall(data)
    _shut_down(source)
    _shut_down(sink)


def _shut_down(connection: socket.socket) -> None:
    with suppress(OSError):  # it is already closed
        connection.shutdown(socket.SHUT_RDWR)

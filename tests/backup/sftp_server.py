"""An SFTP server on loopback that serves one folder, and can drop or stall its connections."""

import contextlib
import functools
import os
import socket
import threading

import paramiko
from paramiko import SFTP_OK, SFTP_OP_UNSUPPORTED, SFTPAttributes

OPTIONS = {"username": "test", "password": "dummy", "allow_agent": False, "look_for_keys": False}


class SftpServer(paramiko.ServerInterface):
    """`before` is called with the name of each request and its path."""

    def __init__(self, root):
        self.root = root
        self.before = lambda request, path: None
        self.can_rename = True
        self.transports = []
        self.handlers = []
        self.has_modes = True
        self.logins = 0
        self.keys = [paramiko.ECDSAKey.generate()]
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._is_closing = False
        self.url = f"sftp://127.0.0.1:{self._listener.getsockname()[1]}"
        self.name = f"[127.0.0.1]:{self._listener.getsockname()[1]}"
        self._thread = threading.Thread(target=self._accept)
        self._thread.start()

    def _accept(self):
        while True:
            connection, _ = self._listener.accept()
            if self._is_closing:
                connection.close()
                return
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            transport = paramiko.Transport(connection)
            for key in self.keys:
                transport.add_server_key(key)
            transport.set_subsystem_handler("sftp", paramiko.SFTPServer, _Files)
            self.transports.append(transport)
            transport.start_server(threading.Event(), self)

    def check_auth_password(self, username, password):
        self.logins += 1
        return paramiko.AUTH_SUCCESSFUL if password == OPTIONS["password"] else paramiko.AUTH_FAILED

    def check_channel_request(self, kind, chanid):
        return paramiko.OPEN_SUCCEEDED

    def drop_connections(self):
        # A client may connect again before this loop ends, and its new connection must stay.
        for transport in list(self.transports):
            with contextlib.suppress(OSError):
                transport.sock.shutdown(socket.SHUT_RDWR)

    def close(self):
        self._is_closing = True
        socket.create_connection(self._listener.getsockname(), 60).close()
        self._thread.join(60)
        self._listener.close()
        self.drop_connections()
        for thread in [*self.transports, *self.handlers]:
            thread.join(60)


def _request(method):
    @functools.wraps(method)
    def serve(self, path, *arguments):
        try:
            self.server.before(method.__name__, path)
            result = method(self, self.server.root / path.lstrip("/"), *arguments)
        except OSError as error:
            return paramiko.SFTPServer.convert_errno(error.errno)
        return SFTP_OK if result is None else result

    return serve


class _Files(paramiko.SFTPServerInterface):
    def __init__(self, server):
        self.server = server

    def session_started(self):
        self.server.handlers.append(threading.current_thread())

    @_request
    def list_folder(self, path):
        return [SFTPAttributes.from_stat(each.stat(), each.name) for each in path.iterdir()]

    @_request
    def stat(self, path):
        return SFTPAttributes.from_stat(path.stat())

    @_request
    def open(self, path, flags, attributes):
        handle = paramiko.SFTPHandle(flags)
        if flags & os.O_WRONLY:
            path.write_bytes(b"")
            path.chmod(0o664)
            if self.server.has_modes:
                handle.stat = lambda: SFTPAttributes.from_stat(path.stat())
                handle.chattr = lambda attributes: path.chmod(attributes.st_mode) or SFTP_OK
            self.server.before("write", path.name)
            handle.writefile = path.open("wb")
        else:
            handle.readfile = path.open("rb")
        return handle

    @_request
    def posix_rename(self, path, new):
        if not self.server.can_rename:
            return SFTP_OP_UNSUPPORTED
        path.replace(self.server.root / new.lstrip("/"))
        return SFTP_OK

    @_request
    def remove(self, path):
        path.unlink()

    @_request
    def mkdir(self, path, attributes):
        path.mkdir()

    @_request
    def rmdir(self, path):
        path.rmdir()

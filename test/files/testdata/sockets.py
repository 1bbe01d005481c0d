"""A server and clients for TestSockets: sockets.py MODE PATH."""
import errno
import hashlib
import os
import socket
import struct
import sys
import threading
import time


def peer(c: socket.socket) -> str:
    return "%d:%d" % struct.unpack("3i", c.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[1:]


def answer(c: socket.socket) -> None:
    with c:
        verb, control, _, _ = c.recvmsg(1, 256)
        if verb == b"w":
            sender = struct.unpack("3i", control[0][2])[1]
            groups = memoryview(c.getsockopt(socket.SOL_SOCKET, 59, 256)).cast("I").tolist()  # SO_PEERGROUPS
            c.sendall(f"caller {peer(c)} groups {groups} sender {sender}".encode())
        elif verb == b"s":
            c.sendall(hashlib.sha256(c.makefile("rb").read()).hexdigest().encode())
        elif verb:
            c.sendall(b"ready")
            c.recv(1)


def serve(path: str, kind: int) -> None:
    s = socket.socket(socket.AF_UNIX, kind)
    s.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
    os.umask(0)
    s.bind(path)
    if kind != socket.SOCK_DGRAM:
        s.listen()
    if pid := os.fork():
        print(pid)
        return
    os.setsid()
    for fd in range(3):
        os.dup2(os.open(os.devnull, os.O_RDWR), fd)
    while kind == socket.SOCK_DGRAM:
        time.sleep(3600)
    while True:
        threading.Thread(target=answer, args=(s.accept()[0],)).start()


def call(mode: str, path: str, kind: int) -> None:
    s = socket.socket(socket.AF_UNIX, kind)
    s.connect(path)
    if mode == "connect":
        print("connected")
    elif mode == "who":
        print("server", peer(s), end=" ", flush=True)
        s.sendall(b"w")
        print(s.recv(200).decode())
    elif mode == "sum":
        data = os.urandom(5_000_000)
        s.sendall(b"s" + data)
        s.shutdown(socket.SHUT_WR)
        print(s.makefile().read() == hashlib.sha256(data).hexdigest())
    elif mode == "pass":
        socket.send_fds(s, [b"p"], [0])
        print("delivered" if s.recv(9) else "closed")
    elif mode == "hold":
        s.sendall(b"h")
        print(s.recv(9).decode(), flush=True)
        print("closed" if s.recv(9) == b"" else "data")


kinds = {"stream": socket.SOCK_STREAM, "dgram": socket.SOCK_DGRAM, "seqpacket": socket.SOCK_SEQPACKET}
mode, path, kind = (sys.argv[1:] + ["stream"])[:3]
try:
    if mode == "serve":
        serve(path, kinds[kind])
    else:
        call(mode, path, kinds[kind])
except OSError as e:
    print(errno.errorcode[e.errno or errno.EIO])

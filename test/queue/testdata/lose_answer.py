"""Runs a command against a proxy for the daemon's socket that withholds the answer to the first submission.

Prints how many submissions passed through."""
import os
import select
import socket
import subprocess
import sys
import threading

MARK = b"lose-this-answer"
submissions = 0


def relay(client):
    global submissions
    daemon = socket.socket(socket.AF_UNIX)
    daemon.connect("/run/unum/unum.sock")
    sent, counted, mute = b"", False, False
    with client, daemon:
        while True:
            source = select.select([client, daemon], [], [])[0][0]
            data = source.recv(65536)
            if not data:
                return
            if source is client:
                sent += data
                if MARK in sent and not counted:
                    submissions += 1
                    counted, mute = True, submissions == 1
                daemon.sendall(data)
            elif not mute:
                client.sendall(data)


def serve(listener):
    while True:
        threading.Thread(target=relay, args=(listener.accept()[0],), daemon=True).start()


listener = socket.socket(socket.AF_UNIX)
listener.bind("/run/proxy.sock")
listener.listen()
threading.Thread(target=serve, args=(listener,), daemon=True).start()
subprocess.run(sys.argv[1:], env=os.environ | {"UNUM_SOCKET": "/run/proxy.sock"}, check=True)
print(submissions)

"""capture.py PASSWORD FILE: saves VNC display 0 as a PNG, and prints its size. gvnccapture asks on a terminal."""
import os
import pty
import signal
import struct
import sys
import termios
import time

signal.alarm(60)
pid, terminal = pty.fork()
if pid == 0:
    os.execvp("gvnccapture", ["gvnccapture", "127.0.0.1:0", sys.argv[2]])
while termios.tcgetattr(terminal)[3] & termios.ECHO:  # it discards earlier input
    time.sleep(0.05)
os.write(terminal, sys.argv[1].encode() + b"\n")
os.waitpid(pid, 0)
with open(sys.argv[2], "rb") as png:
    print("%dx%d" % struct.unpack(">16xII", png.read(24)))

"""lock.py DIR FILE: holds the kernel's shared lock on a directory until FILE exists.

It lists the directory into a page that userfaultfd keeps missing.
"""
import ctypes
import fcntl
import mmap
import os
import struct
import sys
import threading
import time

USERFAULTFD = {"x86_64": 323, "aarch64": 282}[os.uname().machine]
UFFDIO_API, UFFDIO_REGISTER = 0xC018AA3F, 0xC020AA00

libc = ctypes.CDLL(None, use_errno=True)
faults = libc.syscall(USERFAULTFD, 0)
page = mmap.mmap(-1, mmap.PAGESIZE, flags=mmap.MAP_PRIVATE)
address = ctypes.addressof(ctypes.c_char.from_buffer(page))
fcntl.ioctl(faults, UFFDIO_API, struct.pack("QQQ", 0xAA, 0, 0))
fcntl.ioctl(faults, UFFDIO_REGISTER, struct.pack("QQQQ", address, mmap.PAGESIZE, 1, 0))
threading.Thread(target=libc.getdents64, args=(os.open(sys.argv[1], os.O_RDONLY), ctypes.c_void_p(address), mmap.PAGESIZE)).start()
os.read(faults, 32)
print("locked", flush=True)
while not os.path.exists(sys.argv[2]):
    time.sleep(0.02)
os.close(faults)

"""A client that starts a Jupyter kernel, and uses its state before and after a move."""
import os
import time

from jupyter_client.manager import start_new_kernel

# The history would be an SQLite database in /unum, whose device number differs between the nodes of a lab.
manager, client = start_new_kernel(startup_timeout=180, extra_arguments=["--HistoryManager.hist_file=:memory:"])
client.execute_interactive("x = 6")
open("jupyter.ready", "w").close()
while not os.path.exists("jupyter.stop"):
    time.sleep(0.1)
client.execute_interactive("print(x * 7)")
manager.shutdown_kernel(now=True)

# Writes to an SQLite database in /tmp before and after a wait.
import os
import sqlite3
import tempfile
import time

with tempfile.TemporaryDirectory() as directory:
    db = sqlite3.connect(directory + "/data")
    db.execute("create table t(x)")
    open("ready", "w").close()
    while not os.path.exists("stop"):
        time.sleep(0.1)
    db.execute("insert into t values(1)")
    db.commit()

"""joblib passes a large array to its workers through a file in /dev/shm."""
import os
import time

import joblib
import numpy


def total(array):
    open("joblib.ready", "w").close()
    while not os.path.exists("joblib.stop"):
        time.sleep(0.1)
    return array.filename.startswith("/dev/shm/"), int(array.sum())


array = numpy.arange(500_000)
print(*joblib.Parallel(2)(joblib.delayed(total)(array) for _ in range(2)))

# A pool that replaces its workers. Each new one opens the pool's semaphores by name.
import multiprocessing
import os
import time


def square(x):
    return x * x


if __name__ == "__main__":
    with multiprocessing.get_context("spawn").Pool(2, maxtasksperchild=7) as pool:
        pool.map(square, range(2))
        open("ready", "w").close()
        while not os.path.exists("stop"):
            time.sleep(0.1)
        print(sum(pool.map_async(square, range(20), 1).get(60)))

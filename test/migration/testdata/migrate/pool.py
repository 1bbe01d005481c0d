# Processes that share locks, memory and pipes. Ends when there is a file "stop".
import multiprocessing, os, sys, tempfile, time

def add(n):
    with total.get_lock():
        total.value += n
    return n * n

total = multiprocessing.Value("q", 0)
with multiprocessing.Pool(2) as pool, tempfile.TemporaryDirectory() as temp:
    open("ready", "w").close()
    rounds = 0
    while True:
        squares = sum(pool.map(add, range(100)))
        rounds += 1
        with open(temp + "/rounds", "a") as f:
            f.write("x")
        assert total.value == 4950 * rounds == 4950 * os.path.getsize(temp + "/rounds")
        if os.path.exists("stop"):
            break
        time.sleep(0.1)
print(squares)
sys.exit(7)

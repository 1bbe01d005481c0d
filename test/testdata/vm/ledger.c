// The workload of the Linux guest. It appends numbered blocks to its disk and syncs each, and it overwrites a few
// slots in turn, so that a stale cache on any node shows. At boot it verifies all appended blocks. Each byte that
// arrives on TCP port 7 is answered with a line: blocks found at boot, blocks synced, and errors.
#define _GNU_SOURCE
#include <fcntl.h>
#include <netinet/in.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

enum { SIZE = 4096, SLOTS = 8192, NSLOTS = 4, LOG = SLOTS + NSLOTS }; // the boot files are in the blocks before SLOTS
static _Alignas(SIZE) unsigned want[SIZE / 4], got[SIZE / 4];
static atomic_long found, synced, errors;
static int disk;

static void fill(long n) {
	for (int i = 0; i < SIZE / 4; i++) want[i] = (n + 1) * 2654435761u + i;
}

static int has(long block, long n) {
	fill(n);
	return pread(disk, got, SIZE, block * SIZE) == SIZE && !memcmp(got, want, SIZE);
}

static void *answer(void *arg) {
	int conn = (long)arg;
	for (char c; read(conn, &c, 1) == 1;) dprintf(conn, "%ld %ld %ld\n", found, synced, errors);
	close(conn);
	return 0;
}

static void *serve(void *unused) {
	struct sockaddr_in addr = {AF_INET, htons(7)};
	int s = socket(AF_INET, SOCK_STREAM, 0);
	if (bind(s, (void *)&addr, sizeof addr) || listen(s, 16)) _exit(1);
	for (pthread_t t;;)
		if (!pthread_create(&t, 0, answer, (void *)(long)accept(s, 0, 0))) pthread_detach(t);
}

int main(void) {
	signal(SIGPIPE, SIG_IGN);
	if ((disk = open("/dev/vda", O_RDWR | O_DIRECT)) < 0) return 1;
	while (has(LOG + found, found)) found++;
	synced = found;
	pthread_t t;
	pthread_create(&t, 0, serve, 0);
	for (long n = found;; synced = ++n, usleep(20000)) {
		long slot = SLOTS + n % NSLOTS;
		errors += n >= found + NSLOTS && !(has(slot, n - NSLOTS) && has(LOG + n / 2, n / 2));
		fill(n);
		while (pwrite(disk, want, SIZE, slot * SIZE) != SIZE || pwrite(disk, want, SIZE, (LOG + n) * SIZE) != SIZE || fdatasync(disk))
			errors++, sleep(1);
	}
}

// The workload of the Linux guest. It appends numbered blocks to its disk and syncs each, and it overwrites a few
// slots in turn, so that a stale cache on any node shows. At boot it verifies all appended blocks. It reports blocks (report.h).
#define _GNU_SOURCE
#include <fcntl.h>
#include <string.h>
#include <unistd.h>

#include "report.h"

enum { SIZE = 4096, SLOTS = 8192, NSLOTS = 4, LOG = SLOTS + NSLOTS }; // the boot files are in the blocks before SLOTS
static _Alignas(SIZE) unsigned want[SIZE / 4], got[SIZE / 4];
static int disk;

static void fill(long n) {
	for (int i = 0; i < SIZE / 4; i++) want[i] = (n + 1) * 2654435761u + i;
}

static int has(long block, long n) {
	fill(n);
	return pread(disk, got, SIZE, block * SIZE) == SIZE && !memcmp(got, want, SIZE);
}

int main(void) {
	if ((disk = open("/dev/vda", O_RDWR | O_DIRECT)) < 0) return 1;
	while (has(LOG + found, found)) found++;
	synced = found;
	start_reporting();
	for (long n = found;; synced = ++n, usleep(20000)) {
		long slot = SLOTS + n % NSLOTS;
		errors += n >= found + NSLOTS && !(has(slot, n - NSLOTS) && has(LOG + n / 2, n / 2));
		fill(n);
		while (pwrite(disk, want, SIZE, slot * SIZE) != SIZE || pwrite(disk, want, SIZE, (LOG + n) * SIZE) != SIZE || fdatasync(disk))
			errors++, sleep(1);
	}
}

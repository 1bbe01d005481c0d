// The workload of the Linux guest named scribbler. It fills its disk once, and then overwrites random pages, with a sync
// and a check of one page for every 16. The writes are numbered, and the number decides the place and the content, so at
// boot it can verify every page against the stored count of synced writes. It reports writes (report.h).
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "report.h"

enum { SIZE = 4096, WORDS = SIZE / 8, BATCH = 16, CHUNK = 256 };
enum { COUNT = 8192, FIRST = COUNT + CHUNK }; // the boot files are in the pages before COUNT
static _Alignas(SIZE) uint64_t want[WORDS], chunk[CHUNK][WORDS];
static long pages, *last; // each page's last write; before the first, minus the page's number and 1
static int disk;

static uint64_t mix(uint64_t x) { // SplitMix64, so that nothing can be compressed
	x = (x ^ x >> 30) * 0xbf58476d1ce4e5b9;
	x = (x ^ x >> 27) * 0x94d049bb133111eb;
	return x ^ x >> 31;
}

static long page_of(long n) { return mix(n + 1) % pages; }

static uint64_t *fill(uint64_t *page, long n) {
	for (int i = 0; i < WORDS; i++) page[i] = mix((uint64_t)n * WORDS + i);
	return page;
}

static int holds(uint64_t *page, long n) { return !memcmp(page, fill(want, n), SIZE); }
static void get(long page, long n) { errors += pread(disk, chunk, n * SIZE, page * SIZE) != n * SIZE; }
static void put(long page, void *data, long n) { errors += pwrite(disk, data, n * SIZE, page * SIZE) != n * SIZE; }

static void put_count(long n) {
	want[0] = n + 1; // 0 says that the disk is not filled yet
	put(COUNT, want, 1);
}

static void fill_disk(void) {
	for (long p = 0; p < pages; p += CHUNK) {
		for (int i = 0; i < CHUNK; i++) fill(chunk[i], last[p + i]);
		put(FIRST + p, chunk, CHUNK);
	}
	errors += fdatasync(disk) != 0;
}

// The count travels with the next batch, so two batches beyond it may have been written.
static void verify_disk(void) {
	for (long n = 0; n < found; n++) last[page_of(n)] = n;
	for (long p = 0; p < pages; p++) {
		if (p % CHUNK == 0) get(FIRST + p, CHUNK);
		for (long n = found; n < found + 2 * BATCH; n++)
			if (page_of(n) == p && holds(chunk[p % CHUNK], n)) last[p] = n;
		if (!holds(chunk[p % CHUNK], last[p]) && errors++ < 10) printf("page %ld lacks write %ld\n", p, last[p]);
	}
}

int main(void) {
	if ((disk = open("/dev/vda", O_RDWR | O_DIRECT)) < 0) return 1;
	pages = (lseek(disk, 0, SEEK_END) / SIZE - FIRST) / CHUNK * CHUNK;
	if (pages <= 0 || !(last = malloc(pages * sizeof *last))) return 1;
	for (long p = 0; p < pages; p++) last[p] = -p - 1;
	get(COUNT, 1);
	if (chunk[0][0] == 0) fill_disk();
	else synced = found = chunk[0][0] - 1, verify_disk();
	start_reporting();
	for (long n = found;; synced = n) {
		put_count(n);
		for (int i = 0; i < BATCH; i++, n++) put(FIRST + page_of(n), fill(want, last[page_of(n)] = n), 1);
		errors += fdatasync(disk) != 0;
		long p = page_of(-n - 2);
		get(FIRST + p, 1);
		if (!holds(chunk[0], last[p]) && errors++ < 10) printf("page %ld lacks write %ld\n", p, last[p]);
	}
}

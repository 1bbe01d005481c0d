// churn PAUSE: threads change their memory in all the ways that tracking of writes could miss, with PAUSE microseconds
// between two changes. Each checks an area before it changes it, and all areas once there is a file "stop".
#define _GNU_SOURCE
#include <fcntl.h>
#include <pthread.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

enum { THREADS = 2, AREAS = 8, SIZE = 4 << 20, PAGE = 4096, PAGES = SIZE / PAGE, WORDS = PAGE / 8 };
enum { SHARED, HUGE, LOCKED }; // the other areas are plain

struct area {
	unsigned long *mem;
	unsigned long value[PAGES], last[PAGES]; // of each page's words, and of its last word
	int readonly;
};

static int pause_us, input;
static _Atomic int stopped;

static void must(int ok, const char *what) {
	if (!ok) perror(what), _exit(1);
}

static void check(struct area *a, int page, int pages) {
	for (; pages--; page++)
		for (int w = 0; w < WORDS; w++)
			if (a->mem[page * WORDS + w] != (w < WORDS - 1 ? a->value[page] : a->last[page])) dprintf(1, "wrong word at %p\n", &a->mem[page * WORDS + w]), _exit(2);
}

static void expect(struct area *a, int page, int pages, unsigned long value) {
	for (; pages--; page++) a->value[page] = a->last[page] = value;
}

static void fill(struct area *a, int page, int pages, unsigned long value) {
	for (long w = 0; w < pages * WORDS; w++) a->mem[page * WORDS + w] = value;
	expect(a, page, pages, value);
}

static void *map(void *at, long size, int flags) {
	void *mem = mmap(at, size, PROT_READ | PROT_WRITE, MAP_ANONYMOUS | flags, -1, 0);
	must(mem != MAP_FAILED, "mmap");
	return mem;
}

static void change(struct area *a, int kind, unsigned *seed, int pipes[2], unsigned long stamp) {
	int page = rand_r(seed) % PAGES, pages = 1 + rand_r(seed) % (PAGES - page), plain = kind > LOCKED, status;
	unsigned long *at = a->mem + page * WORDS, buffer[WORDS];
	check(a, page, pages);
	if (a->readonly) {
		a->readonly = rand_r(seed) % 4;
		must(a->readonly || !mprotect(a->mem, SIZE, PROT_READ | PROT_WRITE), "mprotect");
		return;
	}
	switch (rand_r(seed) % 12) {
	case 0:
		if (kind == SHARED || kind == LOCKED) break;
		must(!madvise(at, pages * PAGE, MADV_DONTNEED), "madvise");
		expect(a, page, pages, 0);
		break;
	case 1: // other memory at the same addresses
		if (!plain) break;
		map(a->mem, SIZE, MAP_PRIVATE | MAP_FIXED);
		expect(a, 0, PAGES, 0);
		fill(a, page, pages, stamp);
		break;
	case 2: // the same memory at other addresses
		if (!plain) break;
		a->mem = mremap(a->mem, SIZE, SIZE, MREMAP_MAYMOVE | MREMAP_FIXED, map(0, SIZE, MAP_PRIVATE));
		must(a->mem != MAP_FAILED, "mremap");
		break;
	case 3: // the kernel writes
		for (int w = 0; w < WORDS; w++) buffer[w] = stamp;
		must(write(pipes[1], buffer, PAGE) == PAGE && read(pipes[0], at, PAGE) == PAGE, "pipe");
		expect(a, page, 1, stamp);
		break;
	case 4:
		must(pread(input, at, PAGE, 0) == PAGE, "direct read");
		expect(a, page, 1, -1);
		break;
	case 5:
		a->readonly = plain;
		must(!plain || !mprotect(a->mem, SIZE, PROT_READ), "mprotect");
		break;
	case 6:
		if (rand_r(seed) % 8) break;
		pid_t child = fork();
		if (!child) usleep(20000), check(a, 0, PAGES), _exit(0);
		must(waitpid(child, &status, 0) == child && !status, "child");
		break;
	case 7: // one bit, and often back again
		a->last[page] = at[WORDS - 1] ^= 1;
		break;
	default:
		fill(a, page, pages, stamp);
	}
}

// The C library reads the processor's number from the thread's rseq area, which only the kernel keeps up to date.
static void check_processor(void) {
	unsigned cpu;
	for (int tries = 0; syscall(SYS_getcpu, &cpu, 0, 0) || cpu != sched_getcpu(); tries++) must(tries < 100, "stale rseq area");
}

static void *churn(void *number) {
	unsigned seed = (long)number;
	unsigned long stamp = (long)number << 48;
	struct area *areas = calloc(AREAS, sizeof *areas);
	int pipes[2];
	must(!pipe(pipes), "pipe");
	for (int i = 0; i < AREAS; i++) {
		areas[i].mem = map(0, SIZE, i == SHARED ? MAP_SHARED : MAP_PRIVATE);
		if (i == HUGE) madvise(areas[i].mem, SIZE, MADV_HUGEPAGE);
		if (i == LOCKED) must(!mlock(areas[i].mem, 16 * PAGE), "mlock");
		fill(&areas[i], 0, PAGES, ++stamp);
	}
	close(creat("ready", 0644));
	while (!stopped) {
		int i = rand_r(&seed) % AREAS;
		change(&areas[i], i, &seed, pipes, ++stamp);
		check_processor();
		if (pause_us) usleep(pause_us);
	}
	for (int i = 0; i < AREAS; i++) check(&areas[i], 0, PAGES);
	return 0;
}

int main(int argc, char **argv) {
	char ones[PAGE];
	pthread_t threads[THREADS];
	pause_us = atoi(argv[1]);
	int out = creat("input", 0644);
	must(write(out, memset(ones, 0xff, PAGE), PAGE) == PAGE && !close(out) && (input = open("input", O_RDONLY | O_DIRECT)) >= 0, "input");
	for (long i = 0; i < THREADS; i++) pthread_create(&threads[i], 0, churn, (void *)(i + 1));
	while (access("stop", F_OK)) usleep(100000);
	stopped = 1;
	for (int i = 0; i < THREADS; i++) pthread_join(threads[i], 0);
	puts("right");
	return 7;
}

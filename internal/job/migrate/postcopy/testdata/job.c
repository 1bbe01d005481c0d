// A process whose memory follows it (fetch_test.go).
//
//   job source            has the memory, and stands still
//   job PLAY SEED SOCKET  lacks it, gives its userfaultfd away as CRIU does, and plays when a byte comes
#define _GNU_SOURCE
#include <fcntl.h>
#include <linux/userfaultfd.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <unistd.h>

// In pages. Zone 0 is the story's, each other one a thread's; behind them is as much room again.
enum { ZONE = 1024, THREADS = 3, PAGES = ZONE * (THREADS + 1), WIPED = 992 };
enum { ZEROS = -1, HOLE = -2 };

static size_t P;
static int is[2 * PAGES]; // the model: which page of the source is here
static unsigned seed;

#define must(c) do { if (!(c)) { dprintf(2, "line %d: %s: %m\n", __LINE__, #c); _exit(1); } } while (0)

static uint64_t *at(int page) { return (uint64_t *)(0x2000000000 + page * P); }
static uint64_t word(int page, size_t i) { return page == ZEROS ? 0 : (uint64_t)(page + 1) << 32 | i; }
static void set(int page, int n, int to) { while (n--) is[page++] = to; }

static void check(int page, int n) {
	for (; n--; page++)
		for (size_t i = 0; is[page] != HOLE && i < P / 8; i++)
			if (at(page)[i] != word(is[page], i)) {
				dprintf(2, "page %d, word %zu is %lx, not %lx\n", page, i, at(page)[i], word(is[page], i));
				_exit(1);
			}
}

static void unmap(int page, int n) { must(!munmap(at(page), n * P)); set(page, n, HOLE); }
static void forget(int page, int n) { must(!madvise(at(page), n * P, MADV_DONTNEED)); set(page, n, ZEROS); }

static void move(int from, int n, int to, int grown, int flags) {
	must(mremap(at(from), n * P, grown * P, MREMAP_MAYMOVE | MREMAP_FIXED | flags, at(to)) == at(to));
	set(to, grown, ZEROS);
	memcpy(is + to, is + from, n * sizeof *is);
	set(from, n, flags ? ZEROS : HOLE);
}

static int child(void) {
	int pid = fork();
	must(pid >= 0);
	if (!pid) set(WIPED, ZONE - WIPED, ZEROS);
	return pid;
}

static void reap(int pid) { int status; must(waitpid(pid, &status, 0) == pid && status == 0); }

static void story(void) {
	move(10, 70, PAGES, 90, 0);
	move(100, 40, 150, 40, 0); // over other memory
	forget(200, 45);
	unmap(260, 40); // and what grows into its place is zeros
	must(mremap(at(250), 10 * P, 40 * P, 0) == at(250));
	set(260, 30, ZEROS);
	move(320, 8, PAGES + 100, 8, MREMAP_DONTUNMAP); // no news of an unmapping follows
	unmap(320, 100);
	must(!mprotect(at(430), 5 * P, PROT_NONE) && !mprotect(at(440), 50 * P, PROT_READ));
	check(429, 1);
	must(!mprotect(at(430), 5 * P, PROT_READ));
	must(!madvise(at(520), 70 * P, MADV_DONTFORK));
	int pid = child();
	if (!pid) {
		set(520, 70, HOLE);
		move(600, 40, 530, 40, 0); // to where only its parent has memory
		forget(700, 10);
		if ((pid = child())) reap(pid);
		check(0, ZONE), check(PAGES, ZONE);
		_exit(0);
	}
	forget(800, 50); // which its child keeps
	reap(pid);
}

// wipe marks memory that has not come; with a seed, in a child.
static void wipe(void) {
	int pid = seed ? child() : 0;
	if (pid) reap(pid), _exit(0);
	must(!madvise(at(100), 200 * P, MADV_WIPEONFORK));
	if (!(pid = child())) set(100, 200, ZEROS), check(0, ZONE), _exit(0);
	reap(pid);
}

// late changes the mark right after each fork, which must not affect the child.
static void late(void) {
	for (int page = ZONE, wiped = 0; page < PAGES; page += 128, wiped = !wiped) {
		if (wiped) must(!madvise(at(page), P, MADV_WIPEONFORK));
		int pid = child();
		if (!pid) set(page, wiped, ZEROS), check(page, 1), _exit(0);
		must(!madvise(at(page), P, wiped ? MADV_KEEPONFORK : MADV_WIPEONFORK));
		reap(pid);
	}
}

static void *touch(void *arg) { check(ZONE, 1); return arg; }

// crowd forks while as many threads as the seed says wait for a page.
static void crowd(void) {
	pthread_t ts[seed];
	for (unsigned i = 0; i < seed; i++) must(!pthread_create(ts + i, NULL, touch, NULL));
	int n = seed;
	seed = 0, wipe();
	while (n--) pthread_join(ts[n], NULL);
}

static int any(int zone, unsigned *r) { return zone * ZONE + rand_r(r) % ZONE + (rand_r(r) % 8 ? 0 : PAGES); }

static void *thread(void *arg) {
	int zone = (intptr_t)arg;
	unsigned r = seed * 16 + zone;
	for (int step = 0; step < 100; step++) {
		int a = any(zone, &r), b = any(zone, &r), pid;
		if (is[a] == HOLE || a == b) continue;
		switch (rand_r(&r) % 12) {
		case 0: case 1: forget(a, 1); break;
		case 2: case 3: unmap(a, 1); break;
		case 4: case 5: case 6: case 7: move(a, 1, b, 1, 0); break;
		case 8: case 9: must(!mprotect(at(a), P, PROT_READ)); break;
		case 10: check(a, 1); break;
		case 11:
			if (!(pid = child())) check(a, 1), check(b, 1), _exit(0);
			reap(pid);
		}
	}
	check(zone * ZONE, ZONE), check(PAGES + zone * ZONE, ZONE);
	return NULL;
}

// allocate does what realloc and free do with large blocks. The kernel chooses the addresses, and
// gives one thread those that another has just left.
static void *allocate(void *arg) {
	enum { SIZE = 8, BLOCKS = ZONE / SIZE };
	int zone = (intptr_t)arg;
	unsigned r = seed * 16 + zone;
	struct { uint64_t *at; size_t pages; } bs[BLOCKS];
	for (int i = 0; i < BLOCKS; i++) bs[i].at = at(zone * ZONE + i * SIZE), bs[i].pages = SIZE;
	set(zone * ZONE, ZONE, HOLE);
	for (int step = 0; step < 1000; step++) {
		int i = rand_r(&r) % BLOCKS;
		size_t pages = rand_r(&r) % 20 ? SIZE + rand_r(&r) % 64 : 0;
		if (!bs[i].pages) continue;
		if (pages) must((bs[i].at = mremap(bs[i].at, bs[i].pages * P, pages * P, MREMAP_MAYMOVE)) != MAP_FAILED);
		else must(!munmap(bs[i].at, bs[i].pages * P));
		bs[i].pages = pages;
	}
	for (int i = 0; i < BLOCKS; i++)
		for (size_t p = 0; p < bs[i].pages && p < SIZE + 2; p++)
			for (size_t w = 0; w < P / 8; w++) must(bs[i].at[p * P / 8 + w] == word(p < SIZE ? zone * ZONE + i * SIZE + p : ZEROS, w));
	return NULL;
}

static void give(const char *path) {
	int fd = syscall(SYS_userfaultfd, O_CLOEXEC | O_NONBLOCK), sock = socket(AF_UNIX, SOCK_STREAM, 0), pid = 7;
	struct uffdio_api api = {UFFD_API, UFFD_FEATURE_EVENT_FORK | UFFD_FEATURE_EVENT_REMAP | UFFD_FEATURE_EVENT_REMOVE | UFFD_FEATURE_EVENT_UNMAP};
	if (fd < 0 || ioctl(fd, UFFDIO_API, &api)) _exit(77);
	must(!ioctl(fd, UFFDIO_REGISTER, &(struct uffdio_register){{(uintptr_t)at(0), PAGES * P}, UFFDIO_REGISTER_MODE_MISSING}));
	struct sockaddr_un to = {AF_UNIX};
	strncpy(to.sun_path, path, sizeof to.sun_path - 1);
	union { struct cmsghdr h; char b[CMSG_SPACE(sizeof fd)]; } c = {.h = {.cmsg_len = CMSG_LEN(sizeof fd), .cmsg_level = SOL_SOCKET, .cmsg_type = SCM_RIGHTS}};
	memcpy(CMSG_DATA(&c.h), &fd, sizeof fd);
	must(!connect(sock, (void *)&to, sizeof to) && write(sock, &pid, 4) == 4);
	must(sendmsg(sock, &(struct msghdr){.msg_iov = &(struct iovec){"", 1}, .msg_iovlen = 1, .msg_control = &c, .msg_controllen = sizeof c}, 0) == 1);
	close(fd), close(sock);
}

static void say(void) { must(write(1, ".", 1) == 1); }
static void hear(void) { char c; if (read(0, &c, 1) != 1) _exit(2); }

int main(int argc, char **argv) {
	P = getpagesize();
	must(mmap(at(0), PAGES * P, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED_NOREPLACE, -1, 0) == at(0));
	for (int p = 0; p < PAGES; p++) is[p] = p, is[PAGES + p] = HOLE;
	if (argc == 2) {
		for (int p = 0; p < PAGES; p++)
			for (size_t i = 0; i < P / 8; i++) at(p)[i] = word(p, i);
		must(!mprotect(at(900), 3 * P, PROT_NONE)); // which has to be read all the same
		say(), hear();
		return 0;
	}
	seed = atoi(argv[2]);
	must(!madvise(at(WIPED), (ZONE - WIPED) * P, MADV_WIPEONFORK));
	if (!strcmp(argv[1], "guard")) must(mmap(NULL, P, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0) != MAP_FAILED);
	give(argv[3]);
	say(), hear();
	if (!strcmp(argv[1], "wipe")) {
		wipe();
	} else if (!strcmp(argv[1], "late")) {
		late();
	} else if (!strcmp(argv[1], "crowd")) {
		crowd();
	} else if (strcmp(argv[1], "read")) {
		int changes = !strcmp(argv[1], "change");
		pthread_t ts[THREADS];
		for (intptr_t i = 0; i < THREADS; i++) must(!pthread_create(ts + i, NULL, changes ? thread : allocate, (void *)(i + 1)));
		if (changes) story();
		for (int i = 0; i < THREADS; i++) pthread_join(ts[i], NULL);
	} else {
		check(0, 1);
		say(), hear();
		check(PAGES - 1, 1);
	}
	say(), hear();
	check(0, 2 * PAGES);
	return 0;
}

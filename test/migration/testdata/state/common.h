// Shared by the programs that TestProcessState moves.
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <mqueue.h>
#include <pthread.h>
#include <sched.h>
#include <semaphore.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/inotify.h>
#include <sys/mman.h>
#include <sys/msg.h>
#include <sys/personality.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/sem.h>
#include <sys/shm.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#define COUNT(a) (int)(sizeof(a) / sizeof(a)[0])
enum { PAGE = 65536, RW = PROT_READ | PROT_WRITE }; // a multiple of every page size

struct schedattr {
	uint32_t size, policy;
	uint64_t flags;
	int32_t nice;
	uint32_t priority;
	uint64_t runtime, deadline, period;
};

static void *page(void) { return mmap(0, PAGE, RW, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0); }

static void touch(const char *path) { close(open(path, O_WRONLY | O_CREAT, 0644)); }

// await tells the test that the program is ready, and returns when the test says stop.
static void await(void) {
	fflush(stdout);
	touch("ready");
	while (access("stop", F_OK)) usleep(100000);
}

// filled makes a directory in /tmp with that many files, and opens it.
static DIR *filled(int files) {
	char dir[] = "/tmp/listedXXXXXX", path[300];
	mkdtemp(dir);
	for (int i = 0; i < files; i++) sprintf(path, "%s/%0200d", dir, i), touch(path);
	return opendir(dir);
}

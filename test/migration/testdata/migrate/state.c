// Has all that a process can have, and checks in each round that it still has it. Ends when there is a file "stop".
// With an argument a file that it has removed may become another inode, as by a checkpoint.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/mman.h>
#include <sys/shm.h>
#include <sys/signalfd.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/time.h>
#include <sys/timerfd.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#define must(x) do { if (!(x)) { printf("line %d: %s: %s\n", __LINE__, #x, strerror(errno)); exit(1); } } while (0)
enum { WORDS = 40 << 17, THREADS = 4 }; // 40 MiB: memory follows

static volatile sig_atomic_t heard[NSIG];
static void hear(int n) { heard[n]++; }

static pthread_mutex_t mu = PTHREAD_MUTEX_INITIALIZER;
static long all, each[THREADS];
static void *count(void *mine) {
	for (;;) {
		pthread_mutex_lock(&mu);
		all++, ++*(long *)mine;
		pthread_mutex_unlock(&mu);
		usleep(5000);
	}
}

static int removed(const char *path) {
	int fd = open(path, O_RDWR | O_CREAT, 0600);
	must(fd >= 0 && unlink(path) == 0);
	return fd;
}

static uint64_t inode(int fd) {
	struct stat st;
	must(fstat(fd, &st) == 0);
	return st.st_ino;
}

// step has a file's first word go from round to the next, and a byte more behind its offset.
static void step(int fd, long round) {
	long was = 0;
	must(lseek(fd, 0, SEEK_CUR) == (round ? 8 + round : 0));
	must(round == 0 ? write(fd, &was, 8) == 8 : pread(fd, &was, 8, 0) == 8);
	must(was++ == round && pwrite(fd, &was, 8, 0) == 8 && write(fd, "x", 1) == 1);
}

int main(int argc, char **argv) {
	int shared = MAP_SHARED, rw = PROT_READ | PROT_WRITE, pair[2];
	long *anon = mmap(0, 4096, rw, shared | MAP_ANONYMOUS, -1, 0), *sysv = shmat(shmget(IPC_PRIVATE, 4096, 0600), 0, 0);
	must(socketpair(AF_UNIX, SOCK_STREAM, 0, pair) == 0);
	pid_t me = getpid(), child = fork();
	if (child == 0) {
		close(pair[0]);
		for (char c; read(pair[1], &c, 1) == 1;) {
			++*anon, ++*sysv;
			must(write(pair[1], &c, 1) == 1);
		}
		return 3;
	}
	close(pair[1]);

	sigset_t blocked, pending;
	sigemptyset(&blocked), sigaddset(&blocked, SIGUSR2), sigaddset(&blocked, SIGRTMIN);
	sigprocmask(SIG_BLOCK, &blocked, 0);
	kill(me, SIGUSR2); // and stays pending
	sigdelset(&blocked, SIGUSR2);
	int timers[] = {SIGALRM, SIGVTALRM, SIGPROF, SIGUSR1};
	for (int i = 0; i < 4; i++) sigaction(timers[i], &(struct sigaction){.sa_handler = hear, .sa_flags = SA_RESTART}, 0);
	struct itimerval often = {{0, 20000}, {0, 20000}}, busy = {{0, 1000}, {0, 1000}};
	struct itimerspec spec = {{0, 20000000}, {0, 20000000}};
	must(!setitimer(ITIMER_REAL, &often, 0) && !setitimer(ITIMER_VIRTUAL, &busy, 0) && !setitimer(ITIMER_PROF, &busy, 0));
	timer_t t;
	must(!timer_create(CLOCK_MONOTONIC, &(struct sigevent){.sigev_signo = SIGUSR1}, &t) && !timer_settime(t, 0, &spec, 0));
	must(!timer_create(CLOCK_REALTIME, &(struct sigevent){.sigev_signo = SIGRTMIN}, &t) && !timer_settime(t, 0, &spec, 0));
	int ep = epoll_create1(0), fds[] = {timerfd_create(CLOCK_BOOTTIME, 0), signalfd(-1, &blocked, 0), eventfd(0, 0)};
	must(!timerfd_settime(fds[0], 0, &spec, 0));
	for (int i = 0; i < 3; i++) must(!epoll_ctl(ep, EPOLL_CTL_ADD, fds[i], &(struct epoll_event){EPOLLIN, {.u32 = i}}));
	pthread_t thread;
	for (int i = 0; i < THREADS; i++) must(!pthread_create(&thread, 0, count, &each[i]));

	char closed[] = "/tmp/closedXXXXXX";
	close(mkstemp(closed));
	int files[] = {open("named", O_RDWR | O_CREAT | O_TRUNC, 0600), removed("nameless"), removed("/tmp/nameless"), memfd_create("m", 0)};
	uint64_t named = inode(files[0]), nameless = inode(files[1]);
	int file = open("mapped", O_RDWR | O_CREAT | O_TRUNC, 0600);
	must(ftruncate(file, 4096) == 0);
	long *mapped = mmap(0, 4096, rw, shared, file, 0);
	uint64_t *mem = mmap(0, WORDS * 8, rw, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
	for (uint64_t i = 0; i < WORDS; i++) mem[i] = i * 2654435761;

	struct timespec last = {0}, now;
	long round = 0;
	close(open("ready", O_WRONLY | O_CREAT, 0600));
	do {
		for (int i = 0; i < 4; i++) heard[timers[i]] = 0;
		must(eventfd_write(fds[2], 1) == 0);
		for (int got = 0; got != 7 || !heard[SIGALRM] || !heard[SIGUSR1];) {
			struct epoll_event e;
			char b[128];
			if (epoll_wait(ep, &e, 1, -1) == 1) {
				must(read(fds[e.data.u32], b, sizeof b) > 0);
				got |= 1 << e.data.u32;
			}
		}
		while (!heard[SIGVTALRM] || !heard[SIGPROF]) {}
		char c = 'x';
		must(write(pair[0], &c, 1) == 1 && read(pair[0], &c, 1) == 1 && *anon == round + 1 && *sysv == round + 1);
		for (int i = 0; i < 4; i++) step(files[i], round);
		must(inode(files[0]) == named && (argc > 1 || inode(files[1]) == nameless) && ++*mapped == round + 1 && getpid() == me);
		int fd = open(closed, O_WRONLY | O_APPEND);
		must(fd >= 0 && write(fd, "x", 1) == 1 && lseek(fd, 0, SEEK_CUR) == round + 1 && close(fd) == 0);
		must((mem = mremap(mem, WORDS * 8, WORDS * 8, MREMAP_MAYMOVE | MREMAP_FIXED, mmap(0, WORDS * 8, 0, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0))) != MAP_FAILED);
		for (uint64_t i = round % 4093; i < WORDS; i += 4093) must(mem[i] == i * 2654435761);
		pthread_mutex_lock(&mu);
		must(all == each[0] + each[1] + each[2] + each[3]);
		pthread_mutex_unlock(&mu);
		clock_gettime(CLOCK_MONOTONIC, &now);
		must(now.tv_sec > last.tv_sec || (now.tv_sec == last.tv_sec && now.tv_nsec > last.tv_nsec));
		last = now, round++;
		for (int i = 0; i < 5; i++) pause();
	} while (access("stop", F_OK));
	for (uint64_t i = 0; i < WORDS; i++) must(mem[i] == i * 2654435761);
	int status;
	close(pair[0]), unlink(closed), sigpending(&pending);
	must(waitpid(child, &status, 0) == child);
	printf("child %d, pending %d\n", WEXITSTATUS(status), sigismember(&pending, SIGUSR2));
	return 7;
}

// Sets one attribute after the other, waits, and prints for each whether it is "kept" or "lost".
// An attribute that this machine or user cannot set is "unsupported". With the argument "lost" the
// rows are those that a move is known to lose.
#include "common.h"
#include <linux/capability.h>
#include <linux/filter.h>
#include <linux/seccomp.h>

static long number(const char *path, const char *format) {
	long n = -1;
	FILE *f = fopen(path, "r");
	if (f) fscanf(f, format, &n), fclose(f);
	return n;
}
static void put(const char *path, const char *text) {
	int fd = open(path, O_WRONLY);
	write(fd, text, strlen(text)), close(fd);
}
static long option(int which) {
	int n = -1;
	prctl(which, &n, 0, 0, 0);
	return n;
}
// mapping returns the number behind a name in a mapping's part of smaps, or with a flag whether it has that.
static long mapping(void *at, const char *name, const char *flag) {
	FILE *f = fopen("/proc/self/smaps", "r");
	unsigned long from, to;
	long n = 0;
	int in = 0;
	for (char line[512]; fgets(line, sizeof line, f);) {
		if (sscanf(line, "%lx-%lx ", &from, &to) == 2) in = from <= (uintptr_t)at && (uintptr_t)at < to;
		else if (in && !strncmp(line, name, strlen(name))) n = flag ? !!strstr(line, flag) : atol(line + strlen(name));
	}
	fclose(f);
	return n;
}

// ROW defines how to set an attribute and how to read it. What is read must change by the setting.
#define ROW(name, set, ...) static void set_##name(void) { set; } static long get_##name(void) { __VA_ARGS__; }
#define USE(name) {#name, set_##name, get_##name}
struct row { const char *name; void (*set)(void); long (*get)(void); long want; int supported; };

static void *locked, *advised, *sealed, *keyed, *bound;
static int sems = -1, queue = -1, memory = -1, key = -1, sealed_fd = -1, watcher = -1, copy = -1, partly = -1;
static unsigned long aio;
static int pipes[2];
static sem_t *named;
static char sem_name[40];
static DIR *listed;
static timer_t timer;
static void hear(int n) {}

static pid_t pid, parent;
ROW(ids, pid = getpid(); parent = getppid(); setpgid(0, 0), return pid == getpid() && parent == getppid() && pid == getpgrp())
ROW(umask, umask(027), mode_t m = umask(0); umask(m); return m)
ROW(name, prctl(PR_SET_NAME, "x"), char b[16]; prctl(PR_GET_NAME, b); return b[0])
ROW(limits, setrlimit(RLIMIT_FSIZE, (&(struct rlimit){1L << 40, 1L << 41})), struct rlimit l; getrlimit(RLIMIT_FSIZE, &l); return l.rlim_cur + l.rlim_max)
ROW(nice, nice(3), return getpriority(PRIO_PROCESS, 0))
ROW(policy, sched_setscheduler(0, SCHED_BATCH, &(struct sched_param){0}), return sched_getscheduler(0))
ROW(slice, syscall(SYS_sched_setattr, 0, (&(struct schedattr){48, SCHED_BATCH, 0, getpriority(PRIO_PROCESS, 0), 0, 7000000}), 0),
    struct schedattr a = {0}; syscall(SYS_sched_getattr, 0, &a, sizeof a, 0); return a.runtime)
ROW(affinity, cpu_set_t s; CPU_ZERO(&s); CPU_SET(sched_getcpu(), &s); sched_setaffinity(0, sizeof s, &s),
    cpu_set_t s; sched_getaffinity(0, sizeof s, &s); return CPU_COUNT(&s) * 1000 + (CPU_COUNT(&s) == 1 ? sched_getcpu() : 0))
ROW(ioprio, syscall(SYS_ioprio_set, 1, 0, 2 << 13 | 6), return syscall(SYS_ioprio_get, 1, 0))
ROW(slack, prctl(PR_SET_TIMERSLACK, 123456), return prctl(PR_GET_TIMERSLACK))
ROW(personality, personality(ADDR_NO_RANDOMIZE), return personality(0xffffffff))
ROW(speculation, prctl(PR_SET_SPECULATION_CTRL, PR_SPEC_STORE_BYPASS, PR_SPEC_DISABLE, 0, 0), return prctl(PR_GET_SPECULATION_CTRL, PR_SPEC_STORE_BYPASS, 0, 0, 0))
ROW(numa, syscall(SYS_set_mempolicy, 3, &(long){1}, 64), int mode = 0; syscall(SYS_get_mempolicy, &mode, 0, 0, 0, 0); return mode)
ROW(mbind, bound = page(); syscall(SYS_mbind, bound, PAGE, 2, &(long){1}, 64, 0), int mode = 0; syscall(SYS_get_mempolicy, &mode, 0, 0, bound, 2); return mode)
ROW(oom, put("/proc/self/oom_score_adj", "777"), return number("/proc/self/oom_score_adj", "%ld"))
ROW(dumpfilter, put("/proc/self/coredump_filter", "7"), return number("/proc/self/coredump_filter", "%lx"))
ROW(dumpable, prctl(PR_SET_DUMPABLE, 0), return prctl(PR_GET_DUMPABLE))
ROW(pdeathsig, prctl(PR_SET_PDEATHSIG, SIGURG), return option(PR_GET_PDEATHSIG))
ROW(subreaper, prctl(PR_SET_CHILD_SUBREAPER, 1), return option(PR_GET_CHILD_SUBREAPER))
ROW(thp, prctl(PR_SET_THP_DISABLE, 1, 0, 0, 0), return prctl(PR_GET_THP_DISABLE, 0, 0, 0, 0))
ROW(capabilities, prctl(PR_CAPBSET_DROP, CAP_MKNOD), return prctl(PR_CAPBSET_READ, CAP_MKNOD))
ROW(securebits, prctl(PR_SET_KEEPCAPS, 1), return prctl(PR_GET_SECUREBITS))
static struct sock_filter no_syslog[] = {BPF_STMT(BPF_LD | BPF_W | BPF_ABS, 0), BPF_JUMP(BPF_JMP | BPF_JEQ, SYS_syslog, 0, 1),
	BPF_STMT(BPF_RET, SECCOMP_RET_ERRNO | EDOM), BPF_STMT(BPF_RET, SECCOMP_RET_ALLOW)};
ROW(seccomp, prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &(struct sock_fprog){4, no_syslog}), return syscall(SYS_syslog, 10, 0, 0) < 0 && errno == EDOM)
ROW(signals, sigset_t s; sigemptyset(&s); sigaddset(&s, SIGUSR1); signal(SIGUSR1, hear); sigprocmask(SIG_BLOCK, &s, 0); raise(SIGUSR1),
    sigset_t s; struct sigaction a; sigpending(&s); sigaction(SIGUSR1, 0, &a); return sigismember(&s, SIGUSR1) && a.sa_handler == hear)
ROW(altstack, sigaltstack(&(stack_t){page(), 0, PAGE}, 0), stack_t s; sigaltstack(0, &s); return (long)s.ss_sp)
ROW(timers, alarm(90000); timer_create(CLOCK_MONOTONIC, 0, &timer); timer_settime(timer, 0, &(struct itimerspec){{7}, {90000}}, 0),
    struct itimerspec t = {0}; struct itimerval v; timer_gettime(timer, &t); getitimer(ITIMER_REAL, &v); return t.it_interval.tv_sec == 7 && v.it_value.tv_sec > 80000)
ROW(mlock, mlock(locked = page(), PAGE), return mapping(locked, "VmFlags:", " lo "))
ROW(madvise, madvise(advised = page(), PAGE, MADV_DONTFORK), return mapping(advised, "VmFlags:", " dc "))
ROW(mseal, syscall(462, sealed = page(), PAGE, 0), return sealed && mprotect(sealed, PAGE, RW) < 0)
ROW(pkeys, int hole = pkey_alloc(0, PKEY_DISABLE_ACCESS); key = pkey_alloc(0, PKEY_DISABLE_WRITE); pkey_free(hole),
    return key > 0 && !pkey_mprotect(page(), PAGE, RW, key) && pkey_mprotect(page(), PAGE, RW, key - 1) && pkey_get(key) == PKEY_DISABLE_WRITE)
ROW(keyed, keyed = page(); *(char *)keyed = 1; pkey_mprotect(keyed, PAGE, RW, key), return mapping(keyed, "ProtectionKey:", 0))
ROW(sysvsem, semctl(sems = semget(IPC_PRIVATE, 1, 0600), 0, SETVAL, 5), return semctl(sems, 0, GETVAL))
ROW(sysvmsg, msgsnd(queue = msgget(IPC_PRIVATE, 0600), (&(long[]){1, 2}), 8, 0), struct msqid_ds d = {0}; msgctl(queue, IPC_STAT, &d); return d.msg_qnum)
ROW(sysvshm, long *m = shmat(memory = shmget(IPC_PRIVATE, PAGE, 0600), 0, 0); *m = 9; shmdt(m),
    long *m = shmat(memory, 0, 0); if (m == (void *)-1) return 0; long n = *m; shmdt(m); return n)
// A post by the name must arrive at the semaphore that was opened before. Another process does it: glibc remembers names.
ROW(semaphore, sprintf(sem_name, "/rows%d", getpid()); named = sem_open(sem_name, O_CREAT, 0600, 0),
    if (!named) return 0;
    if (!fork()) execl("/proc/self/exe", "rows", "post", sem_name, NULL);
    wait(0); return !sem_trywait(named))
ROW(memfd, fcntl(sealed_fd = memfd_create("m", MFD_ALLOW_SEALING), F_ADD_SEALS, F_SEAL_GROW), return fcntl(sealed_fd, F_GET_SEALS))
ROW(pipe, pipe2(pipes, O_NONBLOCK); fcntl(pipes[0], F_SETPIPE_SZ, 1 << 18); fcntl(pipes[0], F_SETOWN, getpid()),
    return pipes[0] ? fcntl(pipes[0], F_GETPIPE_SZ) + fcntl(pipes[0], F_GETOWN) + fcntl(pipes[1], F_GETFL) : 0)
ROW(inotify, touch("watched"); inotify_add_watch(watcher = inotify_init1(IN_NONBLOCK), "watched", IN_ATTRIB),
    char b[512]; chmod("watched", 0644); return read(watcher, b, sizeof b) > 0)
ROW(listed, for (listed = filled(20); readdir(listed);) {}, return listed && !readdir(listed))
// The rest of a directory in the shared file system, of which one entry was read.
ROW(position, char b[32]; mkdir("d", 0755); touch("d/a"); touch("d/b"); touch("d/c"); syscall(SYS_getdents64, partly = open("d", O_RDONLY), b, sizeof b),
    char b[512]; off_t at = lseek(partly, 0, SEEK_CUR); long n = syscall(SYS_getdents64, partly, b, sizeof b); lseek(partly, at, SEEK_SET); return n)
ROW(robust, static long head[3] = {(long)head}; syscall(SYS_set_robust_list, head, sizeof head),
    long head = 0, size; syscall(SYS_get_robust_list, 0, &head, &size); return head)
ROW(membarrier, syscall(SYS_membarrier, 16, 0, 0), return syscall(SYS_membarrier, 8, 0, 0))
ROW(aio, syscall(SYS_io_setup, 4, &aio), return syscall(SYS_io_getevents, aio, 0, 0, 0, &(struct timespec){0}))

static long ticks(void) { return number("/proc/self/stat", "%*d %*s %*c %*d %*d %*d %*d %*d %*u %*u %*u %*u %*u %*u %*u %*d %*d %*d %*d %*d %*d %ld"); }
static long born;
static ino_t inode;
ROW(cpuclock, while (clock() < CLOCKS_PER_SEC / 2) {}, return clock() >= CLOCKS_PER_SEC / 2)
ROW(starttime, born = ticks(), return born == ticks())
ROW(inode, char path[] = "/tmp/inodeXXXXXX"; struct stat st; fstat(copy = mkstemp(path), &st); inode = st.st_ino + (st.st_dev << 40),
    struct stat st; return !fstat(copy, &st) && st.st_ino + (st.st_dev << 40) == inode)
ROW(ownkeyring, syscall(SYS_keyctl, 1, 0); syscall(SYS_add_key, "user", "k", "v", 1, -3), return syscall(SYS_request_key, "user", "k", 0, 0) > 0)
ROW(unusedkey, key = pkey_alloc(0, PKEY_DISABLE_ACCESS), void *p = page(); int had = key > 0 && !pkey_mprotect(p, PAGE, RW, key); munmap(p, PAGE); return had)
ROW(mlockall, mlockall(MCL_FUTURE), void *p = page(); long is = mapping(p, "VmFlags:", " lo "); munmap(p, PAGE); return is)
ROW(mdwe, prctl(65, 1, 0, 0, 0), return prctl(66, 0, 0, 0, 0))
ROW(onfault, mlockall(MCL_FUTURE | MCL_ONFAULT), void *p = page(); long is = mapping(p, "VmFlags:", " lf "); munmap(p, PAGE); return is)
ROW(ksm, prctl(67, 1, 0, 0, 0), return prctl(68, 0, 0, 0, 0))
static void *mergeable, *labelled;
ROW(mergeable, madvise(mergeable = page(), PAGE, MADV_MERGEABLE), return mapping(mergeable, "VmFlags:", " mg "))
ROW(anonname, prctl(0x53564d41, 0, labelled = page(), PAGE, "a b"),
    FILE *f = fopen("/proc/self/maps", "r"); int n = 0; for (char line[512]; fgets(line, sizeof line, f);) n += !!strstr(line, "[anon:a b]"); fclose(f); return n)
#ifdef __x86_64__
ROW(amx, syscall(SYS_arch_prctl, 0x1023, 18), long features = 0; syscall(SYS_arch_prctl, 0x1022, &features); return features)
#else
ROW(amx, , return 0)
#endif
ROW(nonewprivs, prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), return prctl(PR_GET_NO_NEW_PRIVS, 0, 0, 0, 0))
ROW(landlock, uint64_t mkdirs = 1 << 7; int rules = syscall(444, &mkdirs, sizeof mkdirs, 0); syscall(446, rules, 0); close(rules),
    int denied = mkdir("made", 0755) < 0 && errno == EACCES; rmdir("made"); return denied)

static struct row kept[] = {USE(ids), USE(umask), USE(name), USE(limits), USE(nice), USE(policy), USE(slice), USE(affinity), USE(ioprio), USE(slack),
	USE(personality), USE(speculation), USE(numa), USE(mbind), USE(oom), USE(dumpfilter), USE(dumpable), USE(pdeathsig), USE(subreaper), USE(thp),
	USE(capabilities), USE(securebits), USE(seccomp), USE(signals), USE(altstack), USE(timers), USE(mlock), USE(madvise), USE(mseal), USE(pkeys), USE(keyed),
	USE(sysvsem), USE(sysvmsg), USE(sysvshm), USE(semaphore), USE(memfd), USE(pipe), USE(inotify), USE(listed),
	USE(position), USE(robust), USE(membarrier), USE(aio), USE(mergeable), USE(anonname), USE(amx), USE(mlockall), USE(mdwe)},
	flags[] = {USE(ksm), USE(onfault), USE(mdwe), USE(umask), USE(name)},
	lost[] = {USE(cpuclock), USE(starttime), USE(inode), USE(ownkeyring), USE(unusedkey), USE(nonewprivs), USE(landlock)},
	threads[] = {USE(affinity), USE(ioprio), USE(slack), USE(personality), USE(numa)};

static void check(struct row *rows, int n, void (*wait)(void)) {
	for (struct row *r = rows; r < rows + n; r++) {
		long before = r->get();
		r->set();
		r->supported = (r->want = r->get()) != before;
	}
	wait();
	for (struct row *r = rows; r < rows + n; r++) printf("%s %s\n", r->name, !r->supported ? "unsupported" : r->get() == r->want ? "kept" : "lost");
}

static void *second(void *_) {
	check(threads, COUNT(threads), await);
	return 0;
}

int main(int argc, char **argv) {
	if (!strcmp(argv[1], "post")) return sem_post(sem_open(argv[2], 0));
	if (!strcmp(argv[1], "kept")) check(kept, COUNT(kept), await);
	if (!strcmp(argv[1], "flags")) check(flags, COUNT(flags), await); // which would hide rows of "kept"
	if (!strcmp(argv[1], "lost")) check(lost, COUNT(lost), await);
	if (!strcmp(argv[1], "thread")) { // the main thread must not get the other one's settings
		long before[COUNT(threads)];
		pthread_t t;
		for (int i = 0; i < COUNT(threads); i++) before[i] = threads[i].get();
		pthread_create(&t, 0, second, 0), pthread_join(t, 0);
		for (int i = 0; i < COUNT(threads); i++)
			if (threads[i].get() != before[i]) printf("main-%s lost\n", threads[i].name);
	}
	if (named) sem_unlink(sem_name);
	return 0;
}

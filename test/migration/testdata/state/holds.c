// Acquires what its argument names, which keeps a job from moving, and waits. Exits with 77 if this machine lacks it.
#include "common.h"

static char *what;
static int is(const char *name) { return !strcmp(what, name); }
static void need(long result) { if (result < 0) touch("ready"), exit(77); }
static int idle(void *_) { return pause(); }

static void *thread(void *_) {
	if (is("thread-files")) need(unshare(CLONE_FILES));
	if (is("thread-cwd")) need(unshare(CLONE_FS));
	if (is("thread-keyring")) need(syscall(SYS_add_key, "user", "k", "v", 1, -1));
	if (is("thread-net")) need(unshare(CLONE_NEWNET));
	await();
	exit(0);
}

int main(int argc, char **argv) {
	what = argv[1];
	if (is("main-thread") || !strncmp(what, "thread-", 7)) {
		pthread_t t;
		pthread_create(&t, 0, thread, 0);
		if (is("main-thread")) syscall(SYS_exit, 0);
		pthread_join(t, 0);
	}
	if (is("mqueue")) need(mq_close(mq_open("/q", O_CREAT | O_RDWR, 0600, 0)));
	if (is("mqueue-removed")) need(mq_open("/q", O_CREAT | O_RDWR, 0600, 0)), mq_unlink("/q");
	if (is("undo")) need(semop(semget(IPC_PRIVATE, 1, 0600), &(struct sembuf){0, 1, SEM_UNDO}, 1));
	if (is("clone-vm")) need(clone(idle, page() + PAGE, CLONE_VM | SIGCHLD, 0));
	if (is("exit-signal")) need(clone(idle, page() + PAGE, 0, 0));
	if (is("pid-namespace")) need(unshare(CLONE_NEWPID));
	if (is("deadline")) need(syscall(SYS_sched_setattr, 0, &(struct schedattr){48, 6, .runtime = 1000000, .deadline = 100000000}, 0));
	if (is("keyring")) need(syscall(SYS_add_key, "user", "k", "v", 1, -3));
	if (is("process-keyring")) need(syscall(SYS_add_key, "user", "k", "v", 1, -2));
	if (is("vsock")) need(socket(AF_VSOCK, SOCK_STREAM, 0));
	if (is("secret")) need(syscall(447, 0));
	if (is("directory")) readdir(filled(400));
	if (is("inotify")) need(inotify_add_watch(inotify_init(), ".", IN_CREATE));
	if (is("other-name")) {
		char dir[] = "/tmp/namesXXXXXX", a[40], b[40];
		mkdtemp(dir), sprintf(a, "%s/a", dir), sprintf(b, "%s.b", dir);
		need(open(a, O_RDWR | O_CREAT, 0600)), link(a, b), unlink(a);
	}
	await();
	return 0;
}

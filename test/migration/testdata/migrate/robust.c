// robust: holds a robust mutex in a shared mapping of a file until there is a file "unlock", and one in anonymous shared
// memory until there is a file "stop". It prints what goes wrong.
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

static void check(const char *what, int error) {
	if (error) printf("%s: %s\n", what, strerror(error));
}

static pthread_mutex_t *locked(int fd, int flags) {
	pthread_mutexattr_t attr;
	pthread_mutex_t *m = mmap(0, sizeof *m, PROT_READ | PROT_WRITE, MAP_SHARED | flags, fd, 0);
	pthread_mutexattr_init(&attr);
	pthread_mutexattr_setpshared(&attr, PTHREAD_PROCESS_SHARED);
	pthread_mutexattr_setrobust(&attr, PTHREAD_MUTEX_ROBUST);
	pthread_mutex_init(m, &attr);
	check("lock", pthread_mutex_lock(m));
	return m;
}

static void await(const char *name) {
	while (access(name, F_OK)) usleep(10000);
}

static void *work(void *unused) {
	int fd = open("mutex", O_RDWR | O_CREAT, 0644);
	if (ftruncate(fd, 4096)) perror("mutex");
	pthread_mutex_t *in_file = locked(fd, 0), *anonymous = locked(-1, MAP_ANONYMOUS); // the list begins with the last
	close(creat("ready", 0644));
	await("unlock");
	check("unlock", pthread_mutex_unlock(in_file));
	close(creat("unlocked", 0644));
	await("stop");
	check("unlock of the anonymous one", pthread_mutex_unlock(anonymous));
	check("second lock", pthread_mutex_trylock(in_file));
	return 0;
}

int main(void) {
	pthread_t thread;
	pthread_create(&thread, 0, work, 0);
	pthread_join(thread, 0);
	return 7;
}

// Has 5,000 descriptors and 1,000 threads. Ends when there is a file "stop".
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <sys/resource.h>
#include <unistd.h>

static pthread_barrier_t all;
static void *stand(void *n) { pthread_barrier_wait(&all); return n; }

int main(void) {
	static int fds[5000];
	static pthread_t threads[1000];
	struct rlimit files;
	getrlimit(RLIMIT_NOFILE, &files);
	files.rlim_cur = files.rlim_max;
	setrlimit(RLIMIT_NOFILE, &files);
	close(open("file", O_WRONLY | O_CREAT, 0600));
	for (int i = 0; i < 5000; i++) lseek(fds[i] = open("file", O_RDONLY), i, SEEK_SET);
	pthread_barrier_init(&all, 0, 1001);
	for (long i = 0; i < 1000; i++) pthread_create(&threads[i], 0, stand, (void *)i);
	close(open("ready", O_WRONLY | O_CREAT, 0600));
	while (access("stop", F_OK)) usleep(100000);
	pthread_barrier_wait(&all);
	long right = 0;
	for (int i = 0; i < 5000; i++) right += lseek(fds[i], 0, SEEK_CUR) == i;
	for (long i = 0; i < 1000; i++) {
		void *n;
		right += !pthread_join(threads[i], &n) && n == (void *)i;
	}
	printf("%ld\n", right);
	return 7;
}

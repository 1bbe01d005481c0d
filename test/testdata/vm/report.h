// How a workload of the Linux guest reports to peer.py. Each byte that arrives on TCP port 7 is answered with a line:
// writes found at boot, writes synced, and errors.
#include <netinet/in.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <unistd.h>

static atomic_long found, synced, errors;

static void *answer(void *arg) {
	int conn = (long)arg;
	for (char c; read(conn, &c, 1) == 1;) dprintf(conn, "%ld %ld %ld\n", found, synced, errors);
	close(conn);
	return 0;
}

static void *serve(void *unused) {
	struct sockaddr_in addr = {AF_INET, htons(7)};
	int s = socket(AF_INET, SOCK_STREAM, 0);
	if (bind(s, (void *)&addr, sizeof addr) || listen(s, 16)) _exit(1);
	for (pthread_t t;;)
		if (!pthread_create(&t, 0, answer, (void *)(long)accept(s, 0, 0))) pthread_detach(t);
}

static void start_reporting(void) {
	pthread_t t;
	signal(SIGPIPE, SIG_IGN);
	pthread_create(&t, 0, serve, 0);
}
